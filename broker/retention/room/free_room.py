"""The room on a broker's disks at one moment, for each kind of append. No I/O.

It applies the table of `floors.py` to the last measurement and the last decision of the policy.
"""

from typing import NamedTuple

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.room import Append

from .disks import Disk, of_majority, without_other_files
from .floors import CLEANING_ROOM, Demands, floors, highest_taken, last_bytes
from .policy import Action


class Totals(NamedTuple):
    """The appends up to a moment: the end of the log, and `Sources.promised`."""

    end_pos: int = 0
    promised: int = 0


class Room(NamedTuple):
    """The room on a leader's own disk and on those of its broker group.

    Attributes:
        disks: this node's disk is the first; `quorum` of them are a majority.
        log_bytes, end_pos: the length and the end of the written log.
        staged_pos: the end of the log with the appends that are not written yet.
        in_transit: see `Sources`. These bytes count as free, because the next removal frees them.
        unsurveyed: what has been appended since the survey that `action` has used.
    """

    config: BrokerConfig
    action: Action
    disks: list[Disk]
    quorum: int
    log_bytes: int
    end_pos: int
    staged_pos: int
    in_transit: int
    unsurveyed: Totals

    @property
    def demands(self) -> Demands:
        """The demands of `action`. Until the next survey, each appended byte may need a copy."""
        demands, new, file_bytes = self.action.demands, self.unsurveyed, self._file_bytes
        if not self.config.clean_file_forcibly_enable:
            demands = demands._replace(reserved=demands.reserved + new.promised)
        if self.action.carries and demands.work < file_bytes:
            demands = demands._replace(work=min(demands.work + new.end_pos, file_bytes))
        return demands

    def slack(self, kind: Append = Append.SEND) -> float:
        """Return the bytes of a kind that this disk, a majority and the `_awaited` disks take."""
        demands, file_bytes = self.demands, self._file_bytes
        up, awaited = (
            [free - floors(disk, demands, file_bytes)[kind] for disk, free in some]
            for some in (self._up(), self._awaited())
        )
        return min(up[0], of_majority(up, self.quorum), *awaited)

    def highest(self) -> tuple[Append, Append]:
        """Return the highest kind of append that all needed disks take, and that this one takes."""
        demands, file_bytes = self.demands, self._file_bytes
        up, awaited = (
            [highest_taken(free, floors(disk, demands, file_bytes)) for disk, free in some]
            for some in (self._up(), self._awaited())
        )
        # No awaited disk stops the appends that free the oldest file.
        kinds = up[0], of_majority(up, self.quorum), *(max(k, Append.RELEASE) for k in awaited)
        return min(kinds), up[0]

    def for_copies(self, begin_pos: int = 0) -> float:
        """Return the bytes that copies out of old files may take on this disk and a majority's.

        With `begin_pos`, it is the room after all nodes have removed the files before it.
        """
        found = [
            disk.space - (self.staged_pos - max(disk.begin_pos, begin_pos)) - self._kept(disk)
            for disk in self.disks
            if disk.is_up
        ]
        return min(found[0], of_majority(found, self.quorum))

    def for_work(self) -> list[float]:
        """Return what each disk that responds has for the working room; this node's is first."""
        return [free - self._kept(disk) for disk, free in self._up()]

    def margins(self) -> list[tuple[float, float]]:
        """Return the bytes that sends may still add, and that number when removals begin.

        There is a pair for each disk that responds, and this node's is the first.
        """
        found, demands = [], self.demands
        for disk, free in self._up():
            floor = floors(disk, demands, self._file_bytes)[Append.SEND]
            cleaning = max(disk.limits.forced, CLEANING_ROOM * demands.work) + demands.growth
            found.append((free - floor, max(cleaning - floor, 0)))
        return found

    @property
    def is_lacking_alone(self) -> bool:
        """Whether another disk has the working room, and this one does not."""
        work, (own, *others) = self.demands.work, self.for_work()
        return own < work and any(free > work * 9 / 8 for free in others)

    @property
    def is_crowded(self) -> bool:
        """Whether other files leave no room for sends, even without any complete log file."""
        demands, complete = self.demands, self.log_bytes - self.end_pos % self._file_bytes
        return self.slack() + demands.reserved + demands.growth + complete < 0

    @property
    def _file_bytes(self) -> int:
        return self.config.mapped_file_size_commit_log

    def _kept(self, disk: Disk) -> float:
        return last_bytes(disk.size, self._file_bytes) / 2

    def _awaited(self) -> list[tuple[Disk, int]]:
        """Return the disks that the log must not outgrow while removals can make room.

        A silent node's disk counts too: if its broker group needed that node later, the group could
        not commit any removal. Files that only a minority of the nodes have do not count. A disk
        that the log has outgrown already is given up if it is a learner's, or if the unread
        messages do not fit there.
        """
        action = self.action
        is_removing = action.demands.is_rationed and not action.blocking
        if not (is_removing or (action.carries and self.config.clean_file_forcibly_enable)):
            return []
        found = ((disk, self._free(disk)) for disk in without_other_files(self.disks))
        fits = action.moved < action.room
        return [(d, free) for d, free in found if d.is_up or free > 0 or (d.votes and fits)]

    def _up(self) -> list[tuple[Disk, int]]:
        return [(disk, self._free(disk)) for disk in self.disks if disk.is_up]

    def _free(self, disk: Disk) -> int:
        return disk.space - (self.staged_pos - self.disks[0].begin_pos - self.in_transit)
