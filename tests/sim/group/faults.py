"""Shared code of the faults of networks, disks and processes.

A fault is a function that breaks something in a group and schedules its repair. It returns False if
it is not possible at present. A store may lose its vote only while all others are intact, because
the guarantees need a majority of the disks.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.sim.world import MS, S

from .marks import Mark

if TYPE_CHECKING:
    from random import Random

    from .group import Group
    from .member import Member

SOON_US = (20 * MS, 1000 * MS)
# Most faults end before an election timeout, some last for several elections.
SHORT_US = (50 * MS, 900 * MS)
LONG_US = (900 * MS, 4 * S)
_LONG_SHARE = 0.2


@dataclass
class Trouble:
    """The group, the random source, and helpers for faults."""

    group: Group
    rng: Random
    # True after the last fault: faults that wait for a disk call do nothing then.
    over: bool = False
    # From then on a clock may be wrong by days: all know that the last one was set.
    clocks_right_us: int = 0

    def later(self, span_us: tuple[int, int], action: Callable[[], object]) -> None:
        """Run `action`, which repairs a fault, after a random time from this span."""
        self.group.world.schedule(self.rng.randint(*span_us), lambda: _ignore(action()))

    def for_a_while(self, action: Callable[[], object]) -> None:
        """Run `action`, which repairs a fault, after a short or long time."""
        self.later(LONG_US if self.rng.random() < _LONG_SHARE else SHORT_US, action)

    def victim(self) -> Member:
        """Return a random member, in 40 % of the calls the leader."""
        leader = self.group.leader()
        if leader is not None and self.rng.random() < 0.4:
            return leader
        return self.rng.choice(self.group.all)

    def alive(self) -> Member | None:
        """Return a `victim`, or None if its process does not run."""
        member = self.victim()
        return member if member.alive else None

    def pair(self) -> tuple[str, str]:
        """Return the names of two members; the first is often the leader."""
        first = self.victim()
        second = self.rng.choice([m for m in self.group.all if m is not first])
        return first.name, second.name

    @property
    def may_damage(self) -> bool:
        """Whether a store may be damaged: all must be intact."""
        return not self.group.is_replacing and all(m.is_sound for m in self.group.all)

    def tell(self, who: str, what: str) -> None:
        """Add a line to the event log."""
        self.group.tell(who, f"* {what}")


def _ignore(_: object) -> None:
    """Discard the result, as timers expect None."""


def note_death(group: Group, member: Member) -> None:
    """Count a crash with unsynced entries; call it before the process is killed."""
    w = member.witness
    if member.alive and member.joined and w.held.end > w.claim:
        group.marks[Mark.CRASH_BEFORE_SYNC] += 1


def restart(t: Trouble, member: Member) -> None:
    """Kill the process and start it again later."""
    note_death(t.group, member)
    t.tell(member.name, "killed")
    member.end()
    t.group.start_later(member, SOON_US)


def rejoin(t: Trouble, name: str) -> None:
    """Undo the isolation of a member."""
    net = t.group.world.net
    net.heal(name)
    net.heal(None, name)
    t.tell(name, "connected again")


def widen(group: Group, source: str, target: str) -> None:
    """Remove the bandwidth limit of a link.

    Its connections are reset, because their queued bytes would still arrive slowly.
    """
    net = group.world.net
    link = net.link(source, target)
    if link.bytes_per_s:
        link.bytes_per_s = 0
        net.reset(source, target)
