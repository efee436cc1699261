"""`mqadmin getAclConfig`, `updateAclConfig` and others: the rules of access control.

Flags and texts: the subcommands of the same names of RocketMQ 4.9. With -c the name servers that
check accounts get a change too. Secret keys are never printed.
"""

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER, CLUSTER, chosen_brokers, local_time, read_secret
from ledgermq.client.admin.accounts import (
    AccountChange,
    account_rules,
    change_accounts,
    rules_version,
)
from ledgermq.client.errors import AdminError
from ledgermq.remoting.headers.acl import (
    DeleteAccountRequest,
    PutAccountRequest,
    PutWhiteAddressesRequest,
)

_ACCESS_KEY = click.option("-a", "--accessKey", "access_key", required=True, help="Account.")
_VERSIONS = output.Columns(
    "%-16s  %-22s  %-22s  %-20s  %-22s  %-22s",
    {
        "#Cluster Name": "cluster",
        "#Broker Name": "broker",
        "#Broker Addr": "address",
        "#AclFilePath": "file",
        "#AclConfigVersionNum": "changes",
        "#AclLastUpdateTime": "changed",
    },
)


async def _change(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    change: AccountChange,
    done: str,
) -> None:
    """Send a change to one broker, or to all brokers of a cluster and its name servers."""
    changed: list[str] = []
    problems: list[str] = []
    async with common.session() as session:
        brokers = list(await chosen_brokers(session, broker_addr, cluster))
        for address in [*brokers, *(common.name_servers if cluster else ())]:
            try:
                if not await change_accounts(
                    session, address, change, is_name_server=address not in brokers
                ):
                    continue
            except AdminError as e:
                problems.append(e.problem)
                continue
            changed.append(address)
            if not common.as_json:
                output.print_line(done.format(address))
    if common.as_json:
        output.show_json({"changed": changed})
    if problems:
        raise AdminError(
            f"{len(problems)} servers were not changed: {'; '.join(problems)}",
            "Repeat the command when the cause is gone; it may run several times",
        )


@subcommand(
    "updateAclConfig",
    help_text="Create an account, or change what is given of it, at all servers of a cluster.",
    examples="""
        mqadmin updateAclConfig -n 127.0.0.1:9876 -c DefaultCluster -a orders-app -s - -t Orders=PUB
        mqadmin updateAclConfig -n 127.0.0.1:9876 -c DefaultCluster -a orders-app -g stock=SUB
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@_ACCESS_KEY
@click.option(
    "-s",
    "--secretKey",
    "secret_key",
    callback=read_secret,
    help="Secret key; - reads it from stdin.",
)
@click.option("-w", "--whiteRemoteAddress", "white", help="Addresses that need no signature.")
@click.option("-i", "--defaultTopicPerm", "topic_perm", help="PUB, SUB, PUB|SUB or DENY.")
@click.option("-u", "--defaultGroupPerm", "group_perm", help="SUB or DENY.")
@click.option("-t", "--topicPerms", "topic_perms", help="Such as Orders=PUB,Bills=SUB.")
@click.option("-g", "--groupPerms", "group_perms", help="Such as stock=SUB.")
@click.option("-m", "--admin", type=bool, help="true: the account may change everything.")
async def update_acl_config(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    access_key: str,
    secret_key: str | None,
    white: str | None,
    topic_perm: str | None,
    group_perm: str | None,
    topic_perms: str | None,
    group_perms: str | None,
    admin: bool | None,
) -> None:
    """Send the account to each server."""
    header = PutAccountRequest(
        access_key=access_key.strip(),
        secret_key=secret_key,
        white_remote_address=white,
        admin=admin,
        default_topic_perm=topic_perm,
        default_group_perm=group_perm,
        topic_perms=topic_perms,
        group_perms=group_perms,
    )
    done = "create or update plain access config to {} success."
    await _change(common, broker_addr, cluster, header, done)


@subcommand(
    "deleteAclConfig",
    help_text="Delete an account from all servers of a cluster.",
    examples="mqadmin deleteAclConfig -n 127.0.0.1:9876 -c DefaultCluster -a orders-app",
    modifies=True,
    question="Delete the account {access_key}?",
)
@BROKER
@CLUSTER
@_ACCESS_KEY
async def delete_acl_config(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, access_key: str
) -> None:
    """Tell each server."""
    header = DeleteAccountRequest(access_key=access_key.strip())
    done = "delete plain access config account from {} success."
    await _change(common, broker_addr, cluster, header, done)


@subcommand(
    "updateGlobalWhiteAddr",
    help_text="Replace the addresses whose clients need no account, at all servers of a cluster.",
    examples="mqadmin updateGlobalWhiteAddr -n 127.0.0.1:9876 -c DefaultCluster -g '10.0.0.*'",
    modifies=True,
)
@BROKER
@CLUSTER
@click.option(
    "-g", "--globalWhiteRemoteAddresses", "white", required=True, help="Joined by commas."
)
@click.option("-p", "--aclFileFullPath", "file", help="One of the server's files with rules.")
async def update_global_white_addr(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    white: str,
    file: str | None,
) -> None:
    """Tell each server."""
    header = PutWhiteAddressesRequest(global_white_addrs=white, acl_file_full_path=file)
    done = "update global white remote addresses to {} success."
    await _change(common, broker_addr, cluster, header, done)


@subcommand(
    "getAclConfig",
    help_text="Show the accounts and allow-listed addresses of each broker, without secret keys.",
    examples="mqadmin getAclConfig -n 127.0.0.1:9876 -c DefaultCluster",
)
@BROKER
@CLUSTER
async def get_acl_config(
    common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    """Ask each broker."""
    async with common.session() as session:
        brokers = await chosen_brokers(session, broker_addr, cluster)
        found = {address: await account_rules(session, address) for address in brokers}
    if common.as_json:
        output.show_json({a: msgspec.json.decode(rules.encode()) for a, rules in found.items()})
        return
    for address, rules in found.items():
        white = ", ".join(rules.global_white_addrs)
        output.print_line(f"{address}", f"globalWhiteRemoteAddresses: [{white}]", "accounts:")
        for account in rules.plain_access_configs:
            values = msgspec.json.decode(account.encode()) | {"secretKey": "******"}
            lines = (f"  {name:<18}: {output.cell(value).text}" for name, value in values.items())
            output.print_line(*lines, "")


@subcommand(
    "clusterAclConfigVersion",
    help_text="Show how often requests have changed the rules of each broker, and when last.",
    examples="mqadmin clusterAclConfigVersion -n 127.0.0.1:9876 -c DefaultCluster",
)
@BROKER
@CLUSTER
async def cluster_acl_config_version(
    common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    """Ask each broker."""
    rows: list[tuple[object, ...]] = []
    async with common.session() as session:
        for address in await chosen_brokers(session, broker_addr, cluster):
            info = await rules_version(session, address)
            place = (info.cluster_name, info.broker_name, info.broker_addr)
            for file, version in msgspec.json.decode(info.all_acl_file_version).items():
                changed = version["timestamp"]
                when = output.Cell(local_time(changed) if changed else "", changed)
                rows.append((*place, file, version["counter"], when))
    output.show(_VERSIONS.table(rows), as_json=common.as_json)
