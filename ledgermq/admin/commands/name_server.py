"""`mqadmin wipeWritePerm`, `getNamesrvConfig`, `updateKvConfig` and others: name servers.

Flags and texts: the subcommands of the same names of RocketMQ 4.9.
"""

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER_NAME
from ledgermq.client.errors import AdminError
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.namesrv import (
    AddWritePermResponse,
    BrokerNameRequest,
    KVConfigRequest,
    PutKVConfigRequest,
    WipeWritePermResponse,
)

from .broker import properties

_NAMESPACE = click.option("-s", "--namespace", required=True, help="Such as ORDER_TOPIC_CONFIG.")
_KEY = click.option("-k", "--key", required=True, help="Key.")
_VALUE = click.option("-v", "--value", required=True, help="Value.")


# --- write permission -----------------------------------------------------------------------------


async def _change_perm(common: CommonOptions, broker_name: str, *, wipe: bool) -> None:
    broker_name, verb = broker_name.strip(), "wipe" if wipe else "add"
    header = BrokerNameRequest(broker_name=broker_name)
    counts = {}
    async with common.session() as session:
        code = (
            RequestCode.WIPE_WRITE_PERM_OF_BROKER if wipe else RequestCode.ADD_WRITE_PERM_OF_BROKER
        )
        for address, answer in (await session.update_name_servers(code, header)).items():
            count = (
                WipeWritePermResponse.from_ext(answer.ext).wipe_topic_count
                if wipe
                else AddWritePermResponse.from_ext(answer.ext).add_topic_count
            )
            counts[address] = count
            if not common.as_json:
                where = f"broker[{broker_name}] in name server[{address}]"
                output.print_line(f"{verb} write perm of {where} OK, {count}")
    if common.as_json:
        output.show_json(counts)


@subcommand(
    "wipeWritePerm",
    help_text="Let producers leave a broker, for example before maintenance.",
    examples="mqadmin wipeWritePerm -n 127.0.0.1:9876 -b RaftNode00",
    modifies=True,
    question="Let producers leave {broker_name}?",
)
@BROKER_NAME
async def wipe_write_perm(common: CommonOptions, broker_name: str) -> None:
    """Tell every name server (205)."""
    await _change_perm(common, broker_name, wipe=True)


@subcommand(
    "addWritePerm",
    help_text="Let producers use a broker again after wipeWritePerm.",
    examples="mqadmin addWritePerm -n 127.0.0.1:9876 -b RaftNode00",
    modifies=True,
)
@BROKER_NAME
async def add_write_perm(common: CommonOptions, broker_name: str) -> None:
    """Tell every name server (327)."""
    await _change_perm(common, broker_name, wipe=False)


# --- configuration --------------------------------------------------------------------------------


@subcommand(
    "getNamesrvConfig",
    help_text="Show the configuration of every name server.",
    examples="mqadmin getNamesrvConfig -n 127.0.0.1:9876",
)
async def get_namesrv_config(common: CommonOptions) -> None:
    """Ask every name server (319)."""
    async with common.session() as session:
        answers, problems = await session.ask_name_servers(RequestCode.GET_NAMESRV_CONFIG)
    for address, error in problems.items():
        output.warn(f"no configuration of the name server {address}: {error}")
    sections = {address: properties(answer.body, address) for address, answer in answers.items()}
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
    """Send the key to every name server (318)."""
    key, value = key.strip(), value.strip()
    async with common.session() as session:
        body = f"{key}={value}\n".encode()
        await session.update_name_servers(RequestCode.UPDATE_NAMESRV_CONFIG, body=body)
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
    """Tell every name server (100)."""
    header = PutKVConfigRequest(namespace=namespace.strip(), key=key.strip(), value=value.strip())
    async with common.session() as session:
        await session.update_name_servers(RequestCode.PUT_KV_CONFIG, header)
    if common.as_json:
        output.show_json({"namespace": header.namespace, "key": header.key, "value": header.value})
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
    """Tell every name server (102)."""
    header = KVConfigRequest(namespace=namespace.strip(), key=key.strip())
    async with common.session() as session:
        await session.update_name_servers(RequestCode.DELETE_KV_CONFIG, header)
    if common.as_json:
        output.show_json({"namespace": header.namespace, "key": header.key})
    else:
        output.print_line("delete kv config from namespace success.")
