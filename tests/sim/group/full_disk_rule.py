"""The rule that a leader without disk space hands over leadership."""

from typing import TYPE_CHECKING

from tests.sim.invariants import ViolationError
from tests.sim.world import S

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

# A leader may lack space for this long while another member could lead: it measures its disk every
# half second, and retries a failed hand-over after two.
_LIMIT_US = 5 * S


class FullDiskRule:
    """Adds up the time in which the current leader should have handed over."""

    def __init__(self, group: Group) -> None:
        self._group = group
        # Name and term of the leader at the last check.
        self._leader: tuple[str, int] | None = None
        self._checked_us = self._overdue_us = 0

    def check(self) -> None:
        """Raise a violation if the leader has kept leadership without space for too long."""
        now_us, leader = self._group.world.now_us, self._group.leader()
        passed_us, self._checked_us = now_us - self._checked_us, now_us
        current = (leader.name, leader.witness.hard_state[0]) if leader is not None else None
        if current != self._leader:
            self._leader, self._overdue_us = current, 0
        elif leader is not None and leader.machine.disk.room is not None:
            if any(_could_lead(m, leader) for m in self._group.all if m is not leader):
                self._overdue_us += passed_us
            if self._overdue_us > _LIMIT_US:
                raise ViolationError(
                    "a_full_leader_gives_way", f"{leader.name} keeps the lead without room"
                )


def _could_lead(member: Member, leader: Member) -> bool:
    """Return whether a follower has a connection, the whole log, and disk space."""
    replica = member.replica
    if not member.running or not member.whole or replica is None:
        return False
    core = replica.log.core
    holds_all = member.witness.claim == leader.witness.held.end
    has_room = member.machine.disk.room is None and not core._s.barred
    has_room &= replica.gauge.use.free >= replica.gauge.limits.full
    return core.leader == leader.id and core._s.hears_leader() and holds_all and has_room
