"""Computes how many more bytes of each kind of append a broker's disks take. No I/O.

It applies the table of `admission.py` to the last measurement and the last decision of the policy.
"""

from collections.abc import Callable
from typing import NamedTuple

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.room import Append

from .admission import CLEANING_ROOM, Demands, floors, last_bytes
from .disks import Disk, Measured, divide, of_majority, without_other_files
from .limits import DiskLimits, DiskUse
from .policy import Action

# Takes this node's measurement; returns the voters' disks, its own first, and their quorum.
GroupDisks = Callable[[Measured], tuple[list[Disk], int]]


class Totals(NamedTuple):
    """What has been appended up to a moment: the end of the log, and `FreeRoom.promised`."""

    end_pos: int = 0
    promised: int = 0


class FreeRoom:
    """The room on a leader's own disk and on those of its broker group.

    Attributes:
        use, limits: those of this node's fullest disk.
        measured: what this node reports to its leader.
        disks, quorum: see `GroupDisks`.
        action: the last decision of the policy.
        staged_pos: returns the end of the log with the appends that are not written yet.
        promised: returns the most bytes that the drain of all waiting messages so far can add.
        in_transit: returns the bytes of the parcels whose originals a log still has if it begins at
            a position. They count as free, because the next removal returns them.
    """

    def __init__(
        self,
        config: BrokerConfig,
        use: DiskUse,
        log_bounds: Callable[[], tuple[int, int]],
        group_disks: GroupDisks | None,
    ) -> None:
        self._config = config
        self._file_bytes = config.mapped_file_size_commit_log
        self._log_bounds = log_bounds
        self._group_disks = group_disks or (lambda own: (divide(config, [own]), 1))
        self.staged_pos: Callable[[], int] = lambda: self.end_pos
        self.promised: Callable[[], int] = lambda: 0
        self.in_transit: Callable[[int], int] = lambda _begin_pos: 0
        self.use = use
        self.limits = DiskLimits.of(config, self.use)
        self.measured = Measured(self.use.size, self.use.free, 0, 0, 0)
        self.disks, self.quorum = divide(config, [self.measured]), 1
        self.action = Action()
        self._surveyed = Totals()

    @property
    def log_bytes(self) -> int:
        """The length of the log."""
        begin_pos, end_pos = self._log_bounds()
        return end_pos - begin_pos

    @property
    def end_pos(self) -> int:
        """The position after the end of the log."""
        return self._log_bounds()[1]

    @property
    def totals(self) -> Totals:
        """What a survey covers if it begins now."""
        return Totals(self.end_pos, self.promised())

    @property
    def demands(self) -> Demands:
        """Those of `action`. Until the next survey, each appended byte may need copies too."""
        demands, unknown = self.action.demands, max(self.staged_pos() - self._surveyed.end_pos, 0)
        if not self._config.clean_file_forcibly_enable:
            promised = max(self.promised() - self._surveyed.promised, 0)
            demands = demands._replace(reserved=demands.reserved + promised)
        if self.action.carries and demands.work < self._file_bytes:
            demands = demands._replace(work=min(demands.work + unknown, self._file_bytes))
        return demands

    def room_for_copies(self, begin_pos: int | None = None) -> float:
        """Return the bytes that copies out of old files may take on this disk and a majority's.

        With `begin_pos`, it is the room after all nodes have removed the files before it.
        """
        end_pos, found = self.staged_pos(), []
        for disk in (one for one in self.disks if one.is_up):
            free = disk.space - (end_pos - max(disk.begin_pos, begin_pos or 0))
            found.append(free - last_bytes(disk.size, self._file_bytes) / 2)
        return min(found[0], of_majority(found, self.quorum))

    def margins(self) -> list[tuple[float, float]]:
        """Return the free bytes above the limit of sends, and those at which removals begin.

        There is a pair for each disk that responds, and this node's is the first.
        """
        found, demands = [], self.demands
        for disk, free in self._free():
            floor = floors(disk, demands, self._file_bytes)[Append.SEND]
            cleaning = max(disk.limits.forced, CLEANING_ROOM * demands.work) + demands.growth
            found.append((free - floor, max(cleaning - floor, 0)))
        return found

    @property
    def lacks_room_alone(self) -> bool:
        """Whether another disk has the working room, and this one does not."""
        work, (own, *others) = self.demands.work, self._rooms()
        return own < work and any(free > work * 9 / 8 for free in others)

    def _rooms(self) -> list[float]:
        """Return what each disk that responds has for copies; this node's is the first."""
        return [free - last_bytes(disk.size, self._file_bytes) / 2 for disk, free in self._free()]

    def slack(self, kind: Append = Append.SEND) -> float:
        """Return the bytes of a kind that this disk, a majority and the `_awaited` disks take."""
        demands, file_bytes = self.demands, self._file_bytes
        up, awaited = (
            [free - floors(disk, demands, file_bytes)[kind] for disk, free in some]
            for some in (self._free(), self._awaited())
        )
        return min(up[0], of_majority(up, self.quorum), *awaited)

    def _awaited(self) -> list[tuple[Disk, int]]:
        """Return the members' disks without a minority's other files, if removals can make room.

        The log must not outgrow any of them, even that of a silent node: a group that needs this
        node could no longer commit the removals. It is too late for one that is outgrown already,
        if it is a learner's, or if the unread messages do not fit there.
        """
        action = self.action
        is_removing = action.demands.is_rationed and not action.blocking
        if not (is_removing or (action.carries and self._config.clean_file_forcibly_enable)):
            return []
        found = ((disk, self._free_of(disk)) for disk in without_other_files(self.disks))
        fits = action.moved < action.room
        return [(d, free) for d, free in found if d.is_up or free > 0 or (d.votes and fits)]

    def _free(self) -> list[tuple[Disk, int]]:
        return [(disk, self._free_of(disk)) for disk in self.disks if disk.is_up]

    def _free_of(self, disk: Disk) -> int:
        begin_pos = self.measured.begin_pos
        return disk.space - (self.staged_pos() - begin_pos - self.in_transit(begin_pos))

    @property
    def _is_crowded(self) -> bool:
        """Whether other files leave no room for sends, even without any complete log file."""
        demands, complete = self.demands, self.log_bytes - self.end_pos % self._file_bytes
        return self.slack() + demands.reserved + demands.growth + complete < 0
