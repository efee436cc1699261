"""Crashes inside the write of an append."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from ledgermq.dledger.store.entry_batch import EntryBatch
from ledgermq.dledger.store.ledger import Ledger
from tests.sim.world import MS, Loss

from .faults import SOON_US, Trouble, restart
from .faults_disk import _lose_power
from .marks import Mark

if TYPE_CHECKING:
    from .group import Group
    from .member import Member


def crash_in_append(member: Member, written: float, crash: Callable[[], None]) -> None:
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

    def crash(member: Member) -> None:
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


def count_dropped_appends(group: Group, patches: ExitStack) -> None:
    """Mark each open append that a member drops."""
    real = Ledger.drop_open_append

    def drop(ledger: Ledger, kept: int, **how: bool) -> None:
        end = ledger.end_index
        real(ledger, kept, **how)
        if ledger.end_index < end:
            group.marks[Mark.APPEND_DROPPED] += 1
            kind = "before an intact entry" if how.get("keeps_bytes") else "at the log's end"
            group.operations[f"open appends dropped {kind}"] += 1

    patches.enter_context(patch.object(Ledger, "drop_open_append", drop))
