"""`mqadmin wipeWritePerm`, `getNamesrvConfig`, `updateKvConfig` and others: name servers.

Flags and texts: the subcommands of the same names of RocketMQ 4.9.
"""

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER_NAME
from ledgermq.client.admin.name_servers import (
    delete_value,
    name_server_configs,
    put_value,
    set_name_server_key,
    set_writable,
)
from ledgermq.client.errors import AdminError

_NAMESPACE = click.option("-s", "--namespace", required=True, help="Such as ORDER_TOPIC_CONFIG.")
_KEY = click.option("-k", "--key", required=True, help="Key.")
_VALUE = click.option("-v", "--value", required=True, help="Value.")


# --- write permission -----------------------------------------------------------------------------


async def _change_perm(common: CommonOptions, broker_name: str, *, wipe: bool) -> None:
    broker_name, verb = broker_name.strip(), "wipe" if wipe else "add"
    async with common.session() as session:
        counts = await set_writable(session, broker_name, writable=not wipe, warn=output.warn)
    if common.as_json:
        output.show_json(counts)
        return
    for address, count in counts.items():
        where = f"broker[{broker_name}] in name server[{address}]"
        output.print_line(f"{verb} write perm of {where} OK, {count}")


@subcommand(
    "wipeWritePerm",
    help_text="Let producers leave a broker, for example before maintenance.",
    examples="mqadmin wipeWritePerm -n 127.0.0.1:9876 -b RaftNode00",
    modifies=True,
    question="Let producers leave {broker_name}?",
)
@BROKER_NAME
async def wipe_write_perm(common: CommonOptions, broker_name: str) -> None:
    """Tell every name server."""
    await _change_perm(common, broker_name, wipe=True)


@subcommand(
    "addWritePerm",
    help_text="Let producers use a broker again after wipeWritePerm.",
    examples="mqadmin addWritePerm -n 127.0.0.1:9876 -b RaftNode00",
    modifies=True,
)
@BROKER_NAME
async def add_write_perm(common: CommonOptions, broker_name: str) -> None:
    """Tell every name server."""
    await _change_perm(common, broker_name, wipe=False)


# --- configuration --------------------------------------------------------------------------------


@subcommand(
    "getNamesrvConfig",
    help_text="Show the configuration of every name server.",
    examples="mqadmin getNamesrvConfig -n 127.0.0.1:9876",
)
async def get_namesrv_config(common: CommonOptions) -> None:
    """Ask every name server."""
    async with common.session() as session:
        sections, problems = await name_server_configs(session)
    for address, error in problems.items():
        output.warn(f"no configuration of the name server {address}: {error}")
    output.show_sections(sections, as_json=common.as_json)
    if problems:
        raise AdminError(
            f"{len(problems)} name servers did not answer", "Start them, or correct -n"
        )


@subcommand(
    "updateNamesrvConfig",
    help_text="Change a configuration key of every name server.",
    examples="mqadmin updateNamesrvConfig -n 127.0.0.1:9876 -k KEY -v VALUE",
    modifies=True,
)
@_KEY
@_VALUE
async def update_namesrv_config(common: CommonOptions, key: str, value: str) -> None:
    """Send the key to every name server."""
    key, value = key.strip(), value.strip()
    async with common.session() as session:
        await set_name_server_key(session, key, value)
    if common.as_json:
        output.show_json({"key": key, "value": value})
        return
    servers = ", ".join(common.name_servers)
    output.print_line(f"update name server config success![{servers}]", f"{key} : {value}")


# --- key-value store ------------------------------------------------------------------------------


@subcommand(
    "updateKvConfig",
    help_text="Store a value in every name server.",
    examples="mqadmin updateKvConfig -n 127.0.0.1:9876 -s ORDER_TOPIC_CONFIG -k Orders -v a:8",
    modifies=True,
)
@_NAMESPACE
@_KEY
@_VALUE
async def update_kv_config(common: CommonOptions, namespace: str, key: str, value: str) -> None:
    """Tell every name server."""
    namespace, key, value = namespace.strip(), key.strip(), value.strip()
    async with common.session() as session:
        await put_value(session, namespace, key, value)
    if common.as_json:
        output.show_json({"namespace": namespace, "key": key, "value": value})
    else:
        output.print_line("create or update kv config to namespace success.")


@subcommand(
    "deleteKvConfig",
    help_text="Delete a value from every name server.",
    examples="mqadmin deleteKvConfig -n 127.0.0.1:9876 -s ORDER_TOPIC_CONFIG -k Orders",
    modifies=True,
    question="Delete {key} of {namespace}?",
)
@_NAMESPACE
@_KEY
async def delete_kv_config(common: CommonOptions, namespace: str, key: str) -> None:
    """Tell every name server."""
    namespace, key = namespace.strip(), key.strip()
    async with common.session() as session:
        await delete_value(session, namespace, key)
    if common.as_json:
        output.show_json({"namespace": namespace, "key": key})
    else:
        output.print_line("delete kv config from namespace success.")
