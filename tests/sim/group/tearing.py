"""Crashes inside the write of an append, and members whose release knows no whole appends."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from ledgermq.dledger import server
from ledgermq.dledger.store.entry_batch import EntryBatch
from ledgermq.dledger.store.ledger import Ledger
from tests.sim.world import MS, Loss

from .faults import SOON_US, Trouble, restart
from .faults_disk import _lose_power
from .marks import Mark

if TYPE_CHECKING:
    from .group import Group
    from .member import Member


def crash_in_append(member: "Member", written: float, crash: Callable[[], None]) -> None:
    """Call `crash` when this share of the member's next write of several entries is done."""
    data: Any = member.replica.log.ledger.data
    write = partial(type(data).write, data)

    def torn_write(pos: int, entries: bytes) -> None:
        done = 0
        if len(EntryBatch(bytes(entries), allow_partial=True)) > 1:
            del data.write
            done = min(int(len(entries) * written), len(entries) - 1)
            write(pos, entries[:done])
            member.process.at_disk_call(1, crash)
        write(pos + done, entries[done:])

    data.write = torn_write


def tear_append(t: Trouble) -> bool:
    """One member, or all followers, are killed or lose power while they write an append."""
    leader = t.group.leader()
    followers = [m for m in t.group.all if m is not leader]
    victims = [m for m in t.rng.choice(([t.victim()], followers)) if m.running]

    def crash(member: "Member") -> None:
        if t.over:
            return
        if t.rng.random() < 0.5 and t.group.settings.sync_flush:
            _lose_power(t, member, t.rng.choice((Loss.TORN, Loss.REORDERED, Loss.REORDERED)))
            t.group.start_later(member, SOON_US)
        else:
            restart(t, member)
        if leader is not None and t.rng.random() < 0.3:
            t.later((0, 500 * MS), lambda: t.over or restart(t, leader))

    for member in victims:
        crash_in_append(member, t.rng.uniform(0.3, 1.2), partial(crash, member))
    return bool(victims)


class Releases:
    """Lets members treat appends as 0.5.0 does: it marks none, splits them, and drops none.

    Attributes:
        old: the names of these members.
    """

    def __init__(self, group: "Group", patches: ExitStack) -> None:
        self.old: set[str] = set()
        self._group = group
        self._rng = Random(group.seed ^ 0x72656C65)
        for owner, name, method in (
            (Ledger, "stage", self._stage),
            (Ledger, "drop_open_append", self._drop),
            (server, "whole_appends", self._fetch),
        ):
            real = partial(method, getattr(owner, name))
            patches.enter_context(patch.object(owner, name, lambda *a, f=real, **k: f(*a, **k)))

    def starts(self, member: "Member") -> None:
        """Upgrade a member or roll it back, in half of its starts."""
        if self._group.settings.mixed and self._rng.random() < 0.5:
            self.old ^= {member.name}

    def _is_old(self, ledger: Ledger) -> bool:
        members = (self._group.members[name] for name in self.old)
        return any(m.config.dledger_data_dir == ledger.data.folder for m in members)

    def _stage(self, real: Any, ledger: Ledger, *args: Any, together: bool = False) -> int:
        return real(ledger, *args, together=together and not self._is_old(ledger))

    def _drop(self, real: Any, ledger: Ledger, kept: int, **how: bool) -> None:
        end = ledger.end_index
        if not self._is_old(ledger):
            real(ledger, kept, **how)
        if ledger.end_index < end:
            self._group.marks[Mark.APPEND_DROPPED] += 1
            kind = "before an intact entry" if how.get("keeps_bytes") else "at the log's end"
            self._group.operations[f"open appends dropped {kind}"] += 1

    def _fetch(self, real: Any, read: Any, *bounds: int) -> Any:
        replicas = filter(None, (self._group.members[name].replica for name in self.old))
        is_old = any(read.__self__ in (r.log.ledger, r.log.ledger.cache) for r in replicas)
        return read(*bounds) if is_old else real(read, *bounds)
