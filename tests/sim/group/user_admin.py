"""An administrator who changes users at every node that believes it leads, several at a time."""

from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from ledgermq.base.errors import PeerError
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.parts.users import UserDelete, UserMerge, UserPut
from ledgermq.broker.state.user_records import DELETED, PASSWORD, Writes, creation
from ledgermq.broker.users.changes import UserChanges
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.acl.users import User
from tests.sim.invariants import ViolationError, require
from tests.sim.world import MS

from .truth import op_in

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

_NAMES = ("ann", "bob")


def has_users(seed: int) -> bool:
    """Whether the run of a seed has this administrator."""
    return seed % 4 == 2


def _effect(op: object) -> tuple[str, object] | None:
    """The name of a changed user, and its new password; None for that of a deleted one."""
    match op:
        case UserMerge(change) if change.name in _NAMES:
            return change.name, change.cells[PASSWORD].value if PASSWORD in change.cells else None
        case UserPut(user) if user.name in _NAMES:
            return user.name, user.password
        case UserDelete(name) if name in _NAMES:
            return name, None
    return None


class UserAdmin:
    """Each change counts the password up by one, so the log shows a lost update as a repeat."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x7573)
        self._changes: WeakKeyDictionary[BrokerNode, UserChanges] = WeakKeyDictionary()
        self._stopped = not has_users(group.seed)

    def start(self) -> None:
        """Plan the next changes, in the runs that have users."""
        if not self._stopped:
            self._group.world.schedule(self._rng.randint(50, 800) * MS, self._ask)

    def stop(self) -> None:
        """Start no further changes."""
        self._stopped = True

    def _ask(self) -> None:
        for member in self._group.all:
            if member.ready and not member.stopping and not self._stopped:
                member.call(self._start_changes, member)
        self.start()

    def _start_changes(self, member: Member) -> None:
        assert member.replica is not None
        node = member.replica.node
        changes = self._changes.setdefault(node, UserChanges(node, Access()))
        for _ in range(self._rng.randint(1, 3)):
            member.process.spawn(
                self._change(changes, self._rng.choice(_NAMES), self._rng.random())
            )

    async def _change(self, changes: UserChanges, name: str, chance: float) -> None:
        writes: Writes = {}

        def edit(known: User | None) -> Writes:
            if known is not None and chance < 0.1:
                writes[DELETED] = None
                return writes
            count = int(known.password) + 1 if known else 0
            user = User(
                name, str(count), False, chance < 0.7, [Rule(f"Topic:{count % 5}*", ["Pub"])]
            )
            writes.update(creation(user))
            return writes

        with suppress(PeerError):
            await changes.change(name, edit)
            self._group.operations["users changed"] += 1
            ops = map(op_in, reversed(self._group.truth.entries))
            if not any(_effect(op) == (name, writes.get(PASSWORD)) for op in ops):
                self._group.fail(ViolationError("acks_are_true", f"{writes} is not committed"))

    def check_end(self) -> None:
        """Check that each change built on the previous one, and that all nodes have the result.

        So the versions must follow the order of the log, whatever the leaders' clocks show.
        """
        truth, counts = self._group.truth, dict[str, int]()
        ops = map(op_in, truth.entries if has_users(self._group.seed) else ())
        for name, password in filter(None, map(_effect, ops)):
            counts[name] = -1 if password is None else counts.get(name, -1) + 1
            is_next = password in (None, str(counts[name]))
            require(is_next, "no_lost_user_change", f"{name}: change {counts[name]} was lost")
        for member in self._group.all:
            if member.replica is not None:
                is_equal = member.replica.metadata.users == truth.metadata.users
                require(is_equal, "equal_metadata", f"{member.name} has other users")
