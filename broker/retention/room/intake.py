"""Says which appends a broker's disks take now, and why they refuse others.

It applies the table of `admission.py` to the last measurement and the last decision of the policy.
"""

import logging
import math
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, DLQ_PREFIX, HALF_TOPIC, HOLD_UNREAD

from .admission import CLEANING_ROOM, Append, Demands, floors, highest_taken, last_bytes
from .disks import Disk, Measured, divide, of_majority, without_other_files
from .holds import Unread, refusal_text
from .limits import DiskLimits, DiskUse, full_text
from .policy import Action

log = logging.getLogger(__name__)

# Takes this node's measurement; returns the voters' disks, its own first, and their quorum.
GroupDisks = Callable[[Measured], tuple[list[Disk], int]]

_REFUSED: Final = "service not available now: "


class Totals(NamedTuple):
    """What has been appended up to a moment: the end of the log, and `Intake.promised`."""

    end_pos: int = 0
    promised: int = 0


class Intake:
    """A leader takes only the appends that its own disk and those of a majority take.

    Attributes:
        use, limits: those of this node's fullest disk.
        measured: what this node reports to its leader.
        disks, quorum: see `GroupDisks`.
        action, unread: the last decision of the policy, and the survey that it has used.
        closed: the topics that take no sends.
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
        self.action, self.unread = Action(), Unread()
        self.closed: Collection[str] = ()
        self._surveyed = Totals()
        self._highest = Append.SEND
        self._refusal: str | None = None
        self._uses_reserve = False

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

    # --- refusals ---------------------------------------------------------------------------------

    def takes(self, kind: Append) -> bool:
        """Whether the disks have room for a kind of append; see `admission.py`."""
        return kind <= self._highest

    def refusal(self, kind: Append = Append.SEND) -> str | None:
        """Why a kind of append is refused; None if it is not."""
        if self._refusal is None or self._uses_reserve or kind <= self._highest:
            return None
        return self._refusal

    def topic_refusal(self, topic: str) -> str | None:
        """Why a topic takes no sends although the disks have room for them; None if it does."""
        if topic not in self.closed:
            return None
        if self._refusal and self._is_crowded:
            return self._refusal
        if topic == HALF_TOPIC and CHECK_MAX_TIME_TOPIC in self.closed:
            topic = CHECK_MAX_TIME_TOPIC
        cluster = self._config.broker_cluster_name
        return _REFUSED + refusal_text(self.unread, topic, cluster, self.closed)

    def pop_refusal(self, group: str) -> str | None:
        """Why a consumer group may neither pop messages nor renew leases; None if it may."""
        helpers = self.unread.helpers
        # The first consumer of a topic holds nothing yet, so it may be that of any group.
        kind = Append.RELEASE if "" in helpers else Append.NOTE
        return self.refusal(Append.RESCUE if group in helpers else kind)

    def retry_refusal(
        self, group: str, *topics: str, size: int = 0, source: str = "", may_stall: bool = False
    ) -> str | None:
        """Why a group's retries or dead letters of so many bytes are refused; None if they are not.

        A worker that fails makes copies without end, so they leave the working room. If no disk
        has it, the holders of the oldest file get the rest; a disk that has it must keep it.

        Args:
            topics: those that get further unread bytes; the copy of a retry only replaces it.
            source: the topic of retries. If it is closed, they leave the room of others' sends.
            may_stall: `StalledPops` can replace the copies, so they need none of that rest.
        """
        is_helper = bool(self.action.blocking) and group in self.unread.helpers
        can_carry = self._beyond_work() >= 0
        has_room = 0 < self.demands.work <= max(self._rooms())
        is_needed = is_helper and not (self.action.carries and (has_room or may_stall))
        demands = Demands() if is_needed else self.demands
        work, growth = demands.work, demands.growth
        if can_carry and source in self.closed and self.slack() < size + work / 4:
            return self.topic_refusal(source)
        kind = Append.RELEASE if is_helper else Append.COPY
        # The removal that frees the originals of parcels may need further copies first.
        left = min(self.slack(Append.RESCUE), self.room_for_copies()) - work - growth
        if min(left - work / 4, self.slack(kind)) < size:
            return self._refusal or _REFUSED + self._reason(is_own=True)
        if is_helper:
            topics = tuple(t for t in topics if not (is_needed or t.startswith(DLQ_PREFIX)))
        return self.refusal(kind) or next(filter(None, map(self.topic_refusal, topics)), None)

    def exempt_refusal(self, size: int) -> str | None:
        """Why copies of so many bytes with `hold.unread=false` are refused; None if they are not.

        Such copies close no topic, so a failing worker would take the room of all sends.
        """
        _, gap = self.margins()[0]
        is_removing = self._config.clean_file_forcibly_enable and self.action.demands.is_rationed
        if is_removing and self.slack() - size < gap / 2:
            return f"{_REFUSED}retries with {HOLD_UNREAD}=false wait while the disk needs room"
        return None

    def _beyond_work(self) -> float:
        """Return the free bytes beyond the working room; negative: nothing can be carried."""
        work = self.demands.work
        return self.slack(Append.RESCUE) - work if self.action.carries and work else -math.inf

    @property
    def any_refusal(self) -> str | None:
        """Why some or all sends are refused; None if none is."""
        return self._refusal or self.topic_refusal(self._largest(self.closed))

    @contextmanager
    def reserve(self) -> Iterator[None]:
        """A context without `refusal`, for appends that the caller has checked. No await in it."""
        self._uses_reserve = True
        try:
            yield
        finally:
            self._uses_reserve = False

    # --- room -------------------------------------------------------------------------------------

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

    # --- decisions --------------------------------------------------------------------------------

    def follow(self, action: Action, unread: Unread, surveyed: Totals | None = None) -> None:
        """Apply a decision of the policy, whose survey has covered the log, or a part of it."""
        self._surveyed = surveyed or self.totals
        before, closed = self.closed, action.closed
        self.action, self.unread, self.closed = action, unread, closed
        if self._config.is_slave:
            pass  # it takes no sends, and reports a lack of room when it stops copying
        elif topic := self._largest([name for name in closed if name not in before]):
            log.error("sends to %s are refused: %s", topic, self.topic_refusal(topic))
        elif before and not closed:
            log.warning("unread messages no longer refuse the sends to any topic")
        self.judge()

    def _largest(self, topics: Collection[str]) -> str:
        sizes = self.unread.sizes
        return max(sorted(topics), key=lambda topic: sizes.get(topic, 0), default="")

    def judge(self) -> None:
        """Decide which appends the disks take. It needs no I/O, because no append changes a space.

        So a burst of appends is stopped before it is written, however late its commit is.
        """
        self.disks, self.quorum = self._group_disks(self.measured)
        demands, file_bytes = self.demands, self._file_bytes
        taken = [highest_taken(free, floors(d, demands, file_bytes)) for d, free in self._free()]
        self._highest = Append(int(min(taken[0], of_majority(taken, self.quorum))))
        for disk, free in self._awaited():
            kind = highest_taken(free, floors(disk, demands, file_bytes))
            self._highest = min(self._highest, max(kind, Append.RELEASE))
        reason = None if self.takes(Append.SEND) else self._reason(is_own=taken[0] < Append.SEND)
        if reason and not (self._refusal or self._config.is_slave):
            log.error("sends are refused from now on: %s", reason)
        elif self._refusal and not (reason or self._config.is_slave):
            log.warning("sends are accepted again: the disk is %.1f%% full", self.use.ratio * 100)
        self._refusal = reason and _REFUSED + reason

    @property
    def _is_crowded(self) -> bool:
        """Whether other files leave no room for sends, even without any complete log file."""
        demands, complete = self.demands, self.log_bytes - self.end_pos % self._file_bytes
        return self.slack() + demands.reserved + demands.growth + complete < 0

    def _reason(self, *, is_own: bool) -> str:
        """Return why no topic takes sends."""
        blocking = [hold.topic for hold in self.action.blocking]
        topic = self._largest(self.closed) or self._largest(blocking)
        if topic and not self._is_crowded:
            return refusal_text(self.unread, topic, self._config.broker_cluster_name)
        if is_own and self.use.free < self.limits.full:
            return full_text(self._config, self.use)
        if is_own:
            return (
                f"the broker's disk is {self.use.ratio:.1%} full, and the rest is reserved for the"
                " copies of unread and delayed messages. Let their consumers work, or free some"
                " space there"
            )
        return (
            "the disk of a follower that the majority needs is full. Free some space there, or"
            " start the other nodes; see mqadmin doctor"
        )
