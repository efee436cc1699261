"""Reads and changes users and their rules: the requests 3001 to 3010, 77041 and 77042."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from ledgermq.client.errors import AdminError
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.acl.users import (
    DISABLE,
    ENABLE,
    NORMAL,
    SUPER,
    acl_of,
    name_in,
    rules_in,
    subject_of,
)
from ledgermq.remoting.bodies.acl import AclInfo, UserInfo
from ledgermq.remoting.bodies.base import Body
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.acl import (
    AclRequest,
    CheckAccessRequest,
    CheckAccessResponse,
    ListAclRequest,
    ListUsersRequest,
    UserChangeResponse,
    UserRequest,
)
from ledgermq.remoting.headers.base import Header

from .brokers import runtime_infos
from .session import Session
from .status import BrokerStatus


@dataclass(frozen=True, slots=True)
class UserSettings:
    """A user's settings, from `Admin.users`; the password is not among them.

    Example:
        print([name for name, user in (await admin.users()).items() if not user.enabled])

    Attributes:
        is_super: it may do everything, whatever its rules say.
        enabled: False: brokers reject all its requests.
    """

    is_super: bool = False
    enabled: bool = True


def user_info(password: str | None, is_super: bool | None, enabled: bool | None) -> UserInfo:
    """Return the body that sets these values; None leaves a value as it is."""
    return UserInfo(
        password=password,
        user_type=None if is_super is None else SUPER if is_super else NORMAL,
        user_status=None if enabled is None else ENABLE if enabled else DISABLE,
    )


def settings_of(info: UserInfo) -> UserSettings:
    """Return the settings in a broker's response."""
    return UserSettings(is_super=info.user_type == SUPER, enabled=info.user_status != DISABLE)


# --- reading --------------------------------------------------------------------------------------


async def list_users(session: Session, address: str, part: str | None = None) -> list[UserInfo]:
    """Return a broker's users whose name contains `part`, sorted, without passwords."""
    header = ListUsersRequest(filter=part)
    answer = await session.call_broker(address, RequestCode.AUTH_LIST_USER, header)
    # Java brokers list the passwords.
    found = (
        msgspec.structs.replace(u, password=None) for u in _rows(answer.body, UserInfo, address)
    )
    return sorted(found, key=lambda user: user.username)


async def get_user(session: Session, address: str, name: str) -> UserInfo | None:
    """Return a user, with its password if the session is a Super user's; None if there is none."""
    header = UserRequest(username=name)
    answer = await session.call_broker(address, RequestCode.AUTH_GET_USER, header)
    return UserInfo.decode(answer.body) if answer.body else None


async def list_rules(
    session: Session, address: str, subject: str | None = None, resource: str | None = None
) -> dict[str, list[Rule]]:
    """Return, by user name, a broker's rules whose subject and resource contain these texts."""
    header = ListAclRequest(subject_filter=subject, resource_filter=resource)
    answer = await session.call_broker(address, RequestCode.AUTH_LIST_ACL, header)
    return {name_in(acl.subject): rules_in(acl) for acl in _rows(answer.body, AclInfo, address)}


async def get_rules(
    session: Session, address: str, name: str, code: int = RequestCode.AUTH_GET_ACL
) -> list[Rule]:
    """Return the rules of a user; the broker refuses the request for an unknown one."""
    header = AclRequest(subject=subject_of(name))
    answer = await session.call_broker(address, code, header)
    return rules_in(AclInfo.decode(answer.body))


async def check_access(
    session: Session, address: str, question: CheckAccessRequest
) -> CheckAccessResponse:
    """Return whether a broker allows a user an action, and why."""
    answer = await session.call_broker(address, RequestCode.CHECK_ACCESS, question)
    return CheckAccessResponse.from_ext(answer.ext)


def same_rules(one: Sequence[Rule], other: Sequence[Rule]) -> bool:
    """Whether two lists have the same rules, in any order."""
    return set(map(msgspec.json.encode, one)) == set(map(msgspec.json.encode, other))


def _rows[B: Body](body: bytes, cls: type[B], address: str) -> list[B]:
    try:
        rows = msgspec.json.decode(body or b"[]", type=list[msgspec.Raw])
    except msgspec.DecodeError as e:
        raise AdminError(f"the broker {address} sent no valid list: {e}", "See its log") from e
    return [cls.decode(bytes(row)) for row in rows]


# --- changing -------------------------------------------------------------------------------------


class Change(NamedTuple):
    """A request that changes a user or its rules."""

    code: RequestCode
    header: Header
    body: bytes = b""

    @classmethod
    def put_user(cls, name: str, info: UserInfo, *, is_new: bool, is_copy: bool = False) -> Change:
        """Create a user, or change the values that `info` sets; for `is_copy` see the header."""
        code = RequestCode.AUTH_CREATE_USER if is_new else RequestCode.AUTH_UPDATE_USER
        body = msgspec.structs.replace(info, username=name).encode()
        return cls(code, UserRequest(username=name, lmq_copy=is_copy or None), body)

    @classmethod
    def delete_user(cls, name: str) -> Change:
        """Delete a user and its rules."""
        return cls(RequestCode.AUTH_DELETE_USER, UserRequest(username=name))

    @classmethod
    def put_rules(cls, name: str, rules: Sequence[Rule], *, is_copy: bool = False) -> Change:
        """Add rules; each replaces those of the same resource and policy type."""
        acl = acl_of(name, rules)
        header = AclRequest(subject=acl.subject, lmq_copy=is_copy or None)
        return cls(RequestCode.AUTH_CREATE_ACL, header, acl.encode())

    @classmethod
    def delete_rules(cls, name: str, resource: str | None, policy_type: str | None) -> Change:
        """Delete the rules for a resource; None: all rules."""
        header = AclRequest(subject=subject_of(name), resource=resource, policy_type=policy_type)
        return cls(RequestCode.AUTH_DELETE_ACL, header)

    def __repr__(self) -> str:
        return f"Change({self.code.name})"  # the body may have a password


class _Store(NamedTuple):
    """A broker that stores users, and the addresses for which it stores them."""

    broker_name: str
    address: str
    addresses: list[str]


async def _stores(session: Session, cluster: str) -> list[_Store]:
    """Return a cluster's groups, masters and slaves; one without a leader then fails visibly.

    Raises:
        AdminError: there is no such cluster.
    """
    info = await session.cluster_info()
    if not info.cluster_addr_table.get(cluster):
        await session.leaders(cluster)  # raises the error that lists the clusters
    stores: list[_Store] = []
    for name in sorted(info.cluster_addr_table.get(cluster, ())):
        addresses = [a for _, a in sorted(info.broker_addr_table[name].broker_addrs.items())]
        node = await _group_node(session, addresses)
        stores += (
            [_Store(name, node, addresses)] if node else [_Store(name, a, [a]) for a in addresses]
        )
    return stores


async def _group_node(session: Session, addresses: list[str]) -> str | None:
    """Return the first address that responds, if it is a node of a ledgermq group."""
    for address in addresses if len(addresses) > 1 else ():
        status = (await runtime_infos(session, [address]))[address]
        if isinstance(status, BrokerStatus):
            return address if status.node else None
    return None


async def store_addresses(session: Session, cluster: str) -> list[str]:
    """Return the addresses of the brokers that store a cluster's users."""
    return [store.address for store in await _stores(session, cluster)]


async def change_broker(session: Session, address: str, change: Change) -> set[str]:
    """Apply a change at a broker; return the names of its cluster that have left the routes."""
    answer = UserChangeResponse.from_ext((await session.call_broker(address, *change)).ext)
    return set((answer.lmq_absent or "").split())


async def change_cluster(
    session: Session, cluster: str, change: Change, done: Callable[[str], None] = lambda _: None
) -> set[str]:
    """Apply a change at all brokers of a cluster; call `done` with each address that has it.

    A broker that fails does not keep the change from the others: it may disable a user.

    Returns:
        The broker names that have left the routes, and so do not have the change yet.

    Raises:
        AdminError: some registered brokers do not have the change.
    """
    stores = await _stores(session, cluster)
    errors: list[tuple[str, AdminError]] = []
    absent: set[str] = set()
    for store in stores:
        try:
            absent |= await change_broker(session, store.address, change)
        except AdminError as e:
            errors.append((store.broker_name, e))
            continue
        for address in store.addresses:
            done(address)
    absent -= {store.broker_name for store in stores}
    if len(errors) == len(stores) and errors:
        raise errors[0][1]
    if errors:
        problems = [f"{name}: {error.problem}" for name, error in errors]
        raise AdminError(
            "; ".join(problems + [f"{name} is not registered" for name in sorted(absent)]),
            "The other brokers have the change. mqadmin doctor shows whether it has arrived since",
        )
    return absent


def absent_warning(names: Collection[str]) -> str:
    """Return the text for broker names that `change_cluster` has returned."""
    return (
        f"not reached, because no name server lists it: {', '.join(sorted(names))}. It takes the"
        " change from the other brokers when it is back"
    )


async def user_to_copy(session: Session, address: str, name: str) -> UserInfo:
    """Return a user with its password.

    Raises:
        AdminError: the broker has no such user, or does not show the password.
    """
    user = await get_user(session, address, name)
    if user is None:
        raise AdminError(f"the broker {address} has no user {name}", "List them: mqadmin listUser")
    if not user.password:
        raise AdminError(
            f"the broker {address} shows the password of {name} only to a Super user",
            "Set LEDGERMQ_ACCESS_KEY and LEDGERMQ_SECRET_KEY to the name and password of one",
        )
    return user
