"""Faults that hit a recovered group, one at a time.

Among the nemesis's faults they rarely take their course: a leader loses its office for another
reason long before its full disk is overdue, and a damaged entry is wiped or removed unread.
"""

from random import Random
from typing import TYPE_CHECKING

from tests.sim.world import MS, S

from .faults import Trouble, restart
from .faults_disk import fill, rot_entry
from .full_disk_rule import FullDiskRule

if TYPE_CHECKING:
    from .group import Group

_FULL_US = 10 * S
_LOOK_US = 250 * MS


class LoneFaults:
    """The later phases of the run check that the group has recovered from each."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._trouble = Trouble(group, Random(group.seed ^ 0x6C6F6E65))

    def fill_disk_of_leader(self) -> None:
        """Keep the leader's disk full until it has handed over."""
        group, world, leader = self._group, self._group.world, self._group.leader()
        assert leader is not None
        free = fill(self._trouble, leader, self._trouble.rng.choice((0, 1 << 20)))
        assert free is not None
        group.faults["full disk of leader"] += 1
        rule, end_us = FullDiskRule(group), world.now_us + _FULL_US
        while group.leader() is leader and world.now_us < end_us:
            rule.check()
            world.run(_LOOK_US)
        free()

    def damage_entry(self) -> None:
        """Change a byte of a stored entry, and restart its node."""
        trouble, member = self._trouble, self._trouble.victim()
        if trouble.may_damage and (where := rot_entry(trouble, member)):
            self._group.faults["rot"] += 1
            member.hurt = f"rot in {where}"
            trouble.tell(member.name, member.hurt)
            restart(trouble, member)
