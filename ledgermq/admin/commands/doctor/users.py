"""Reads and compares the users of a cluster's brokers, for `mqadmin doctor`."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from ledgermq.client.admin import users
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.users import UserSettings
from ledgermq.client.errors import AdminError
from ledgermq.remoting.acl.rules import Rule


class StoredUser(NamedTuple):
    """What a broker lists of a user; passwords are not listed, and so not compared."""

    settings: UserSettings
    rules: Sequence[Rule]


async def stored_users(session: Session, address: str) -> dict[str, StoredUser] | None:
    """Return a broker's users by name; None if it has no such list or does not show it."""
    with suppress(AdminError):
        found = await users.list_users(session, address)
        rules = await users.list_rules(session, address) if found else {}
        return {
            u.username: StoredUser(users.settings_of(u), rules.get(u.username, [])) for u in found
        }
    return None


def differences(one: Mapping[str, StoredUser], other: Mapping[str, StoredUser]) -> list[str]:
    """Describe each user in which `other` differs from `one`."""
    found = []
    for name in sorted(one.keys() | other.keys()):
        if name not in other:
            found.append(f"{name} is missing")
        elif name not in one:
            found.append(f"{name} exists only there")
        elif one[name].settings != other[name].settings:
            found.append(f"{name} has another type or status")
        elif not users.same_rules(one[name].rules, other[name].rules):
            found.append(f"{name} has other rules")
    return found
