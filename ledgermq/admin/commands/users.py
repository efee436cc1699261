"""`mqadmin createUser`, `createAcl` and eleven more: the users and rules of RocketMQ 5.

Flags and output are those of RocketMQ 5.5's subcommands of the same names.
"""

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address

import click
from msgspec.structs import replace

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER, CLUSTER, chosen_leaders, read_secret
from ledgermq.base.errors import PeerError
from ledgermq.base.net.addresses import join_address, without_brackets
from ledgermq.client.admin import users
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.updates import present_rules, unread_error
from ledgermq.client.admin.users import Change
from ledgermq.remoting.acl.rules import ALLOW, DENY, Rule
from ledgermq.remoting.acl.users import name_in, subject_of
from ledgermq.remoting.bodies.acl import UserInfo
from ledgermq.remoting.headers.acl import CheckAccessRequest

_AT = "-n 127.0.0.1:9876 -c DefaultCluster"
_USERS = output.Columns(
    "%-16s  %-22s  %-22s  %-22s",
    {"#UserName": "name", "#Password": "password", "#UserType": "type", "#UserStatus": "status"},
)
_RULES = output.Columns(
    "%-16s  %-10s  %-22s  %-20s  %-24s  %-10s",
    {
        "#Subject": "subject",
        "#PolicyType": "policyType",
        "#Resource": "resource",
        "#Actions": "actions",
        "#SourceIp": "sourceIps",
        "#Decision": "decision",
    },
)
_DECISIONS = output.Columns(
    "%-22s  %-9s  %s", {"#Broker": "broker", "#Decision": "decision", "#Reason": "reason"}
)
_NULL = output.Cell("null", None)


def _user_name(_ctx: click.Context, _option: click.Parameter, subject: str) -> str:
    try:
        return name_in(subject.strip())
    except PeerError as e:
        raise click.BadParameter(e.remark) from None


_NAME = click.option("-u", "--username", "name", required=True, help="The user's name.")
_TYPE = click.option("-t", "--userType", "user_type", help="Normal or Super.")
_SUBJECT = click.option(
    "-s", "--subject", "name", required=True, callback=_user_name, help="User:NAME."
)
_FROM = click.option("-f", "--fromBroker", "source", required=True, help="host:port of the source.")
_TO = click.option("-t", "--toBroker", "target", required=True, help="host:port of the target.")


async def _change(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, change: Change, what: str
) -> None:
    """Apply a change at one broker or in a cluster; `what` starts each line of the output."""
    changed: list[str] = []

    def done(address: str) -> None:
        changed.append(address)
        if not common.as_json:
            output.print_line(f"{what} to {address} success.")

    async with common.session() as session:
        if cluster is not None:
            absent = await users.change_cluster(session, cluster.strip(), change, done)
        else:
            (address,) = await chosen_leaders(session, broker_addr, None)
            absent = await users.change_broker(session, address, change)
            done(address)
    if absent:
        output.warn(users.absent_warning(absent))
    if common.as_json:
        output.show_json({"changed": changed} | ({"notReached": sorted(absent)} if absent else {}))


async def _source(session: Session, broker_addr: str | None, cluster: str | None) -> str:
    """The broker to read from; `mqadmin doctor` reports brokers that differ from it."""
    return (await chosen_leaders(session, broker_addr, cluster))[0]


def _split(text: str | None) -> list[str]:
    return [part.strip() for part in (text or "").split(",") if part.strip()]


def _report_copy(common: CommonOptions, what: str, source: str, target: str) -> None:
    if not common.as_json:
        output.print_line(f"copy {what} from {source} to {target} success.")


# --- users ----------------------------------------------------------------------------------------


def _show_users(common: CommonOptions, found: Sequence[UserInfo]) -> None:
    if found or common.as_json:
        rows = ((u.username, u.password or _NULL, u.user_type, u.user_status) for u in found)
        output.show(_USERS.table(rows), as_json=common.as_json)


@subcommand(
    "createUser",
    help_text="Create a user. A Normal user can do nothing until createAcl gives it rules.",
    examples=f"mqadmin createUser {_AT} -u shop -p -",
    modifies=True,
)
@BROKER
@CLUSTER
@_NAME
@click.option(
    "-p", "--password", required=True, callback=read_secret, help="- reads it from stdin."
)
@_TYPE
async def create_user(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    name: str,
    password: str,
    user_type: str | None,
) -> None:
    """Send 3001."""
    info = UserInfo(password=password.strip(), user_type=user_type)
    change = Change.put_user(name.strip(), info, is_new=True)
    await _change(common, broker_addr, cluster, change, "create user")


@subcommand(
    "updateUser",
    help_text="Change a user's password, type or status.",
    examples=f"""
        mqadmin updateUser {_AT} -u shop -s disable
        mqadmin updateUser {_AT} -u shop -p -
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@_NAME
@click.option("-p", "--password", callback=read_secret, help="- reads it from stdin.")
@_TYPE
@click.option("-s", "--userStatus", "status", help="enable or disable.")
async def update_user(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    name: str,
    password: str | None,
    user_type: str | None,
    status: str | None,
) -> None:
    """Send 3002."""
    info = UserInfo(password=password and password.strip(), user_type=user_type, user_status=status)
    if not (info.password or user_type or status):
        raise click.UsageError("nothing to change: give -p, -t or -s a value")
    change = Change.put_user(name.strip(), info, is_new=False)
    await _change(common, broker_addr, cluster, change, "update user")


@subcommand(
    "deleteUser",
    help_text="Delete a user and its rules.",
    examples=f"mqadmin deleteUser {_AT} -u shop",
    modifies=True,
    question="Delete the user {name} and its rules?",
)
@BROKER
@CLUSTER
@_NAME
async def delete_user(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, name: str
) -> None:
    """Send 3003."""
    await _change(common, broker_addr, cluster, Change.delete_user(name.strip()), "delete user")


@subcommand(
    "getUser",
    help_text="Show a user. Only a Super user sees the password.",
    examples=f"mqadmin getUser {_AT} -u shop",
)
@BROKER
@CLUSTER
@_NAME
async def get_user(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, name: str
) -> None:
    """Send 3004."""
    async with common.session() as session:
        address = await _source(session, broker_addr, cluster)
        user = await users.get_user(session, address, name.strip())
    if user is None:
        output.warn(f"the broker {address} has no user {name}")
    _show_users(common, [user] if user else [])


@subcommand(
    "listUser",
    help_text="List the users, without their passwords.",
    examples=f"mqadmin listUser {_AT} -f shop",
)
@BROKER
@CLUSTER
@click.option("-f", "--filter", "part", help="A part of the name.")
async def list_user(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, part: str | None
) -> None:
    """Send 3005."""
    async with common.session() as session:
        address = await _source(session, broker_addr, cluster)
        found = await users.list_users(session, address, part)
    _show_users(common, found)
    if found and cluster is not None and not common.as_json:
        output.print_line(f"get user from {address} success.")


@subcommand(
    "copyUser",
    help_text="Copy users, with their passwords, from one broker to another. Needs a Super user.",
    examples="mqadmin copyUser -n 127.0.0.1:9876 -f 10.0.0.1:10911 -t 10.0.0.2:10911",
    modifies=True,
)
@_FROM
@_TO
@click.option("-u", "--usernames", "names", help="Only these, joined by commas.")
async def copy_user(common: CommonOptions, source: str, target: str, names: str | None) -> None:
    """Read each user, then create or update it."""
    async with common.session() as session:
        chosen = _split(names) or [u.username for u in await users.list_users(session, source)]
        known = {user.username for user in await users.list_users(session, target)}
        for name in chosen:
            user = await users.user_to_copy(session, source, name)
            await session.call_broker(
                target, *Change.put_user(name, user, is_new=name not in known)
            )
            _report_copy(common, f"user of {name}", source, target)
    if common.as_json:
        output.show_json({"copied": chosen})


# --- rules ----------------------------------------------------------------------------------------


def _show_rules(common: CommonOptions, found: Mapping[str, Sequence[Rule]]) -> None:
    def listed(values: Sequence[str]) -> output.Cell:
        return output.Cell(f"[{', '.join(values)}]" if values else "null", list(values))

    rows = [
        (
            subject_of(name),
            r.policy_type,
            r.resource,
            listed(r.actions),
            listed(r.source_ips),
            r.decision,
        )
        for name, rules in found.items()
        for r in rules
    ]
    if rows or common.as_json:
        output.show(_RULES.table(rows), as_json=common.as_json)


def _rules_command(verb: str, help_text: str) -> click.Command:
    """Return createAcl or updateAcl; as in upstream, they do the same."""

    @subcommand(
        f"{verb}Acl",
        help_text=help_text,
        examples=f"mqadmin {verb}Acl {_AT} -s User:shop -r 'Topic:shop*' -a Pub,Sub -d Allow",
        modifies=True,
    )
    @BROKER
    @CLUSTER
    @_SUBJECT
    @click.option("-r", "--resources", required=True, help="Such as Topic:shop*,Group:stock.")
    @click.option(
        "-a", "--actions", required=True, help="Of Pub,Sub,Create,Update,Delete,Get,List,All."
    )
    @click.option("-d", "--decision", required=True, help="Allow or Deny.")
    @click.option(
        "-i",
        "--sourceIp",
        "source_ips",
        help="Addresses or CIDR ranges of the clients; '' for all. By default, as before.",
    )
    async def put_rules(
        common: CommonOptions,
        broker_addr: str | None,
        cluster: str | None,
        name: str,
        resources: str,
        actions: str,
        decision: str,
        source_ips: str | None,
    ) -> None:
        rules = [Rule(r, _split(actions), decision, _split(source_ips)) for r in _split(resources)]
        async with common.session() as session:
            if cluster is None:
                addresses = await chosen_leaders(session, broker_addr, None)
            else:
                addresses = await users.store_addresses(session, cluster.strip())
            known = await present_rules(session, addresses, name)
        if known is None and source_ips is None:
            raise unread_error(f"the rules of {name}", ["--sourceIp ('' for all addresses)"])
        pairs = [(_replaced(known or (), rule), rule) for rule in rules]
        if source_ips is None:
            pairs = [(old, replace(r, source_ips=old.source_ips) if old else r) for old, r in pairs]
        change = Change.put_rules(name, [rule for _, rule in pairs])
        await _change(common, broker_addr, cluster, change, f"{verb} acl")
        place = cluster or addresses[0]
        for old, rule in pairs:
            if old:
                subject = f"the rule of {name} for {old.resource}"
                output.show_changes(subject, place, _differences(old, rule))

    return put_rules


def _replaced(known: Sequence[Rule], new: Rule) -> Rule | None:
    """Return the rule that `new` replaces; of several, one with the same decision."""
    kind, colon, name = new.resource.partition(":")
    key = kind.strip().capitalize() + colon + name, new.policy_type
    found = [rule for rule in known if (rule.resource, rule.policy_type) == key]
    return min(
        found, key=lambda r: r.decision.lower() != new.decision.strip().lower(), default=None
    )


def _differences(old: Rule, new: Rule) -> Iterator[str]:
    for what, before, after in (
        ("actions", ",".join(old.actions), ",".join(new.actions)),
        ("decision", old.decision, new.decision),
        ("sourceIps", ",".join(old.source_ips), ",".join(new.source_ips)),
    ):
        if before.lower() != after.lower():
            yield f"{what} {before or '(all)'} -> {after or '(all)'}"
    if old.decision.lower() != new.decision.lower() and old.source_ips == new.source_ips != []:
        yield f"still only for {','.join(new.source_ips)}; -i '' means all addresses"


create_acl = _rules_command("create", "Give a user rules; each replaces that of the same resource.")
update_acl = _rules_command("update", "Replace a user's rules for these resources, or add them.")


@subcommand(
    "deleteAcl",
    help_text="Delete a user's rule for one resource, or all its rules.",
    examples=f"mqadmin deleteAcl {_AT} -s User:shop -r Group:shop",
    modifies=True,
    question="Delete rules of the user {name}?",
)
@BROKER
@CLUSTER
@_SUBJECT
@click.option("-r", "--resources", "resource", help="One resource; without it, all rules.")
@click.option("--policyType", "policy_type", help="Only Custom (the default with -r) or Default.")
async def delete_acl(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    name: str,
    resource: str | None,
    policy_type: str | None,
) -> None:
    """Send 3008."""
    if resource is not None and len(_split(resource)) != 1:
        raise click.UsageError("-r takes exactly one resource; omit it to delete all rules")
    change = Change.delete_rules(name, resource, policy_type)
    await _change(common, broker_addr, cluster, change, "delete acl")


@subcommand(
    "getAcl", help_text="Show the rules of a user.", examples=f"mqadmin getAcl {_AT} -s User:shop"
)
@BROKER
@CLUSTER
@_SUBJECT
async def get_acl(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, name: str
) -> None:
    """Send 3009."""
    async with common.session() as session:
        rules = await users.get_rules(session, await _source(session, broker_addr, cluster), name)
    _show_rules(common, {name: rules})


@subcommand(
    "listAcl",
    help_text="List the rules of all users.",
    examples=f"mqadmin listAcl {_AT} -r Topic:shop",
)
@BROKER
@CLUSTER
@click.option("-s", "--subject", help="A part of the subject.")
@click.option("-r", "--resource", help="A part of the resource.")
async def list_acl(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    subject: str | None,
    resource: str | None,
) -> None:
    """Send 3010."""
    async with common.session() as session:
        address = await _source(session, broker_addr, cluster)
        _show_rules(common, await users.list_rules(session, address, subject, resource))


@subcommand(
    "copyAcl",
    help_text="Copy rules from one broker to another, which has the users already (copyUser).",
    examples="mqadmin copyAcl -n 127.0.0.1:9876 -f 10.0.0.1:10911 -t 10.0.0.2:10911",
    modifies=True,
)
@_FROM
@_TO
@click.option("-s", "--subjects", help="Only these, such as User:shop,User:stock.")
async def copy_acl(common: CommonOptions, source: str, target: str, subjects: str | None) -> None:
    """Read the rules, and add them at the target."""
    async with common.session() as session:
        if names := [name_in(subject) for subject in _split(subjects)]:
            found = {name: await users.get_rules(session, source, name) for name in names}
        else:
            found = await users.list_rules(session, source)
        copied = [name for name, rules in found.items() if rules]
        for name in copied:
            await session.call_broker(target, *Change.put_rules(name, found[name]))
            _report_copy(common, f"acl of {subject_of(name)}", source, target)
    if common.as_json:
        output.show_json({"copied": copied})


def _host(_ctx: click.Context, _option: click.Parameter, text: str) -> str:
    try:
        address = ip_address(without_brackets(text.strip()))
    except ValueError:
        raise click.BadParameter(f"{text!r} is not one IP address, such as 10.0.0.7") from None
    return join_address(str(address), 0).rpartition(":")[0]


@subcommand(
    "checkAcl",
    help_text="Show whether a user may do an action on a resource, and which rule decides. The"
    " exit code is 1 if a broker denies it.",
    examples=f"mqadmin checkAcl {_AT} -s User:shop -r Topic:shop-eu -a Pub -i 10.0.0.7",
)
@BROKER
@CLUSTER
@_SUBJECT
@click.option("-r", "--resource", required=True, help="Such as Topic:Orders or Group:stock.")
@click.option("-a", "--action", required=True, help="One of Pub,Sub,Create,Update,Delete,Get,List.")
@click.option(
    "-i", "--sourceIp", "host", required=True, callback=_host, help="The client's address."
)
async def check_acl(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    name: str,
    resource: str,
    action: str,
    host: str,
) -> None:
    """Send 77041 to each leader."""
    question = CheckAccessRequest(username=name, resource=resource, action=action, host=host)
    async with common.session() as session:
        addresses = await chosen_leaders(session, broker_addr, cluster)
        found = {a: await users.check_access(session, a, question) for a in addresses}
    rows = [(a, ALLOW if one.allowed else DENY, one.reason) for a, one in found.items()]
    output.show(_DECISIONS.table(rows), as_json=common.as_json)
    if not all(one.allowed for one in found.values()):
        raise click.exceptions.Exit(1)
