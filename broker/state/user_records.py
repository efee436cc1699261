"""Users as versioned values, which brokers merge in any order with the same result. No I/O.

Each setting of a user, and the rules of each resource, is a cell with its own version. So a change
of rules at one broker group cannot undo a change that has disabled the user at another one.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final

import msgspec

from ledgermq.remoting.acl.rules import CUSTOM, DEFAULT, Rule
from ledgermq.remoting.acl.users import MAX_RULES_PER_USER, User

# Keys of cells. The others are a policy type, and a policy type with a space and a resource.
# DELETED and the policy types are tombstones that remove all older cells below them.
EXISTS, DELETED, PASSWORD, IS_SUPER, ENABLED = "exists", "deleted", "password", "super", "enabled"

# A version is a time in ms, or one of these, for values whose time is unknown: those of the
# configuration, copies of another broker's, and those that a release without versions stored here.
CONFIGURED, COPIED, UNVERSIONED = 0, 1, 2
# Tombstones of single resources in one record; the oldest are dropped.
MAX_DELETED_RULES: Final = MAX_RULES_PER_USER

# None is a tombstone.
Value = str | bool | list[Rule] | None
Writes = dict[str, Value]


class Cell(msgspec.Struct, frozen=True, array_like=True):
    """A value and its version."""

    version: int
    value: Value

    def replaces(self, other: "Cell") -> bool:
        """Whether it is newer; of two changes at the same time, all brokers choose the same."""
        if self.version != other.version or self.version <= UNVERSIONED:
            return self.version > other.version
        return msgspec.msgpack.encode(self) > msgspec.msgpack.encode(other)


class UserRecord(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """All that a broker knows of a user name, or a change of it."""

    name: str
    cells: dict[str, Cell]

    def __repr__(self) -> str:
        return f"UserRecord({self.name!r})"

    @property
    def version(self) -> int:
        """The version of the newest cell; -1 without cells."""
        return max((cell.version for cell in self.cells.values()), default=-1)

    @cached_property
    def user(self) -> User | None:
        """The user; None if it is deleted."""
        values = {key: cell.value for key, cell in self.cells.items()}
        password = values.get(PASSWORD)
        if not values.get(EXISTS) or not isinstance(password, str):
            return None
        rules = [rule for value in values.values() if isinstance(value, list) for rule in value]
        return User(self.name, password, bool(values[IS_SUPER]), bool(values[ENABLED]), rules)

    def merged(self, other: "UserRecord") -> "UserRecord":
        """Return the record with the newer cells of both."""
        cells = dict(self.cells)
        for key, cell in other.cells.items():
            if key not in cells or cell.replaces(cells[key]):
                cells.pop(key, None)  # a changed rule is listed last
                cells[key] = cell
        cells = {key: cell for key, cell in cells.items() if not _is_removed(key, cell, cells)}
        deleted = sorted((c.version, k) for k, c in cells.items() if c.value is None and " " in k)
        for _, key in deleted[:-MAX_DELETED_RULES]:
            del cells[key]
        return UserRecord(self.name, cells)

    def news_in(self, other: "UserRecord") -> "UserRecord":
        """Return the cells of `other` that a merge would take."""
        cells = self.merged(other).cells
        return UserRecord(self.name, {k: c for k, c in cells.items() if self.cells.get(k) != c})

    def change(self, writes: Writes, version: int) -> "UserRecord":
        """Return the change that makes `writes`."""
        if EXISTS in writes and self.user is None:
            # A broker that had missed the deletion may have changed rules after it.
            left = [key for key, cell in self.cells.items() if isinstance(cell.value, list)]
            writes = dict.fromkeys(left) | writes
        return UserRecord(self.name, {key: Cell(version, value) for key, value in writes.items()})

    def as_received(self, *, takes_copies: bool) -> "UserRecord":
        """Return another broker's record as this one may merge it.

        A user without a version that only the other broker has may have been deleted here. So only
        a broker that has never stored such users `takes_copies` of them.
        """
        cells = {
            key: Cell(COPIED, cell.value) if cell.version == UNVERSIONED else cell
            for key, cell in self.cells.items()
            if takes_copies or cell.version not in (COPIED, UNVERSIONED)
        }
        return UserRecord(self.name, cells)


def _is_removed(key: str, cell: Cell, cells: Mapping[str, Cell]) -> bool:
    above = {DELETED, key.partition(" ")[0]} - {key}
    return any(cells[other].version >= cell.version for other in above if other in cells)


def creation(user: User) -> Writes:
    """Return the writes that create a user with its rules."""
    settings: Writes = {PASSWORD: user.password, IS_SUPER: user.is_super, ENABLED: user.enabled}
    return {EXISTS: True} | settings | rule_writes(user.rules)


def rule_writes(rules: Sequence[Rule]) -> Writes:
    """Return the writes that replace the rules of the same resources and policy types."""
    by_key: dict[str, dict[bytes, Rule]] = {}
    for rule in rules:
        key = _rule_key(rule.policy_type, rule.resource)
        by_key.setdefault(key, {})[msgspec.json.encode(rule)] = rule
    return {key: list(distinct.values()) for key, distinct in by_key.items()}


def rule_deletion(resource: str | None, policy_type: str | None) -> Writes:
    """Return the writes that delete the rules of a resource, of a policy type, or all."""
    keys: Iterable[str] = [policy_type] if policy_type else (CUSTOM, DEFAULT)
    return dict.fromkeys([_rule_key(policy_type or CUSTOM, resource)] if resource else keys)


def _rule_key(policy_type: str, resource: str) -> str:
    return f"{policy_type} {resource}"
