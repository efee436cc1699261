"""Measures a broker's disks, more often near a limit, and says which appends they take."""

import asyncio
import logging
import math
import operator
import shutil
import zlib
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ledgermq.base import clock
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import wait_up_to
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.dledger.store.segments import Segments
from ledgermq.remoting.bodies.route import NEARLY_FULL_RATIO, DiskState
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, DLQ_PREFIX, HALF_TOPIC, RETRY_PREFIX

from .admission import CLEANING_ROOM, Append, Demands, floors, highest_taken, last_bytes
from .disks import Disk, Measured, divide, of_majority, without_other_files
from .holds import Unread, refusal_text
from .limits import DiskLimits, DiskUse, bytes_text, full_text
from .neighbours import Neighbour
from .pacer import Pacer
from .policy import Action
from .unfreed_space import UnfreedSpace

log = logging.getLogger(__name__)

ReadDisks = Callable[[], Sequence[DiskUse]]
# Takes this node's measurement; returns the voters' disks, its own first, and their quorum.
GroupDisks = Callable[[Measured], tuple[list[Disk], int]]

# The next measurement follows when the log has grown by this share of the room before a limit. Near
# one, it follows after a share of a log file, or after so many bytes.
_SHARE_OF_ROOM, _SHARE_OF_FILE, _STEP_BYTES = 1 / 8, 1 / 16, 1 << 20
# The policy decides again when the log has grown by this share of the smallest disk.
SURVEY_SHARE: Final = 1 / 64
# Pauses between checks that do not wait for `cleanResourceInterval`, unless the log grows.
_SHORTEST_PAUSE_S: Final = 0.05
_BLOCKED_PAUSE_S: Final = 0.5
# Tools also warn if the free space is less than this multiple of a limit.
_NEAR_LIMIT: Final = 1.2
_FAILURE_REPORTED_MS: Final = 60_000
_REFUSED: Final = "service not available now: "


def read_disks(boot_id: str, *folders: Path) -> list[DiskUse]:
    """Return the use of the folders' disks; for a missing folder, its nearest parent counts.

    `boot_id` tells the devices of this machine from those of others; "": it is not known.

    Raises:
        OSError: a disk cannot be read.
    """
    there = (next(p for p in (folder, *folder.parents) if p.exists()) for folder in folders)
    machine, found = zlib.crc32(boot_id.encode()) << 32, []
    for path in dict.fromkeys(there):  # with quotas, the folders of one device may differ
        (total, used, free), device = shutil.disk_usage(path), path.stat().st_dev
        found.append(DiskUse(used, free, total - used - free, machine and machine ^ device))
    return found


def empty_disk() -> list[DiskUse]:
    """Stand in for `read_disks` where no disk is measured."""
    return [DiskUse(0, 1 << 60)]


def disk_size(folder: Path) -> tuple[int, int]:
    """Bytes of the disk that holds a folder, and those that are free; 0 for a missing folder."""
    if not folder.exists():
        return 0, 0
    usage = shutil.disk_usage(folder)
    return usage.total, usage.free


class DiskGauge:
    """This node's fullest disk at its last measurement; it counts as empty until `measure`.

    A leader also takes only the appends that the disks of a majority take.

    Attributes:
        measured: what this node reports to its leader.
        disks, quorum: see `GroupDisks`.
        action, unread: the last decision of the policy, and the survey that it has used.
        closed: the topics that take no sends.
        neighbours: see `Measurements`.
        spare_bytes: the size of the spare file, which causes no removal.
        step_bytes, due_pos: the growth of the log until the next measurement, and its end then.
        staged_pos: returns the end of the log with the appends that are not written yet.
        judged_pos: an append that ends there or later must be followed by `judge`.
        unfreed: what the removals since the disk last had room have not freed.
        in_transit: returns the bytes of the parcels whose originals a log still has if it begins at
            a position. They count as free, because the next removal returns them.
        listeners: are called after each measurement.
    """

    def __init__(
        self,
        config: BrokerConfig,
        read: ReadDisks,
        log_bounds: Callable[[], tuple[int, int]],
        mono_ms: Callable[[], int] = clock.mono_ms,
        group_disks: GroupDisks | None = None,
    ) -> None:
        """`log_bounds` returns the first position of the log, and the one after its end."""
        self._config = config
        self._file_bytes = config.mapped_file_size_commit_log
        self._read = read
        self._log_bounds = log_bounds
        self._mono_ms = mono_ms
        self._group_disks = group_disks or (lambda own: (divide(config, [own]), 1))
        self._files: Segments | None = None
        self.unfreed = UnfreedSpace()
        # The size of each file that was removed since the last measurement, and what it has freed.
        self._freed: deque[tuple[int, int]] = deque()
        self._failed_append = "", 0, 0
        (self.use,) = empty_disk()
        self.limits = DiskLimits.of(config, self.use)
        self.measured = Measured(self.use.size, self.use.free, 0, 0, 0)
        self.disks, self.quorum = divide(config, [self.measured]), 1
        self.action, self.unread = Action(), Unread()
        self.closed: Collection[str] = ()
        self.neighbours: dict[int, Neighbour] = {}
        self.pacer = Pacer()
        self.spare_bytes = 0
        self.step_bytes = self.due_pos = self.judged_pos = math.inf
        self.staged_pos: Callable[[], int] = lambda: self.end_pos
        self.in_transit: Callable[[int], int] = lambda _begin_pos: 0
        self.listeners: list[Callable[[], None]] = []
        self._highest = Append.SEND
        self._refusal: str | None = None
        self._uses_reserve = False
        self._is_urgent, self._has_grown = asyncio.Event(), asyncio.Event()

    # --- what the disks take ------------------------------------------------------------------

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

    def retry_refusal(self, group: str, *topics: str, size: int = 0) -> str | None:
        """Why a group's retries or dead letters of so many bytes are refused; None if they are not.

        `topics` get further unread bytes by them; the copy of a retry only replaces it. A worker
        that fails makes copies without end, so they leave the working room, unless that is gone.
        A group without retries gets a little more, because nothing else would reach its workers.
        """
        is_helper = bool(self.action.blocking) and group in self.unread.helpers
        is_needed = is_helper and self._beyond_work() < 0
        work, _, _, growth = Demands() if is_needed else self.action.demands
        # The removal that frees the originals of parcels may need further copies first.
        left = min(self.slack(Append.RESCUE), self.room_for_copies()) - work - growth - size
        if left < work / 4 and (left < work / 8 or self._has_retries(group)):
            return self._refusal or _REFUSED + self._reason(is_own=True)
        if is_helper:
            topics = tuple(t for t in topics if not (is_needed or t.startswith(DLQ_PREFIX)))
            refusal = self.refusal(Append.RELEASE)
        else:
            refusal = self.refusal(Append.COPY)
        return refusal or next(filter(None, map(self.topic_refusal, topics)), None)

    def repetition_refusal(self, topic: str, size: int) -> str | None:
        """Why the pops of a retry topic get no further copies before their file goes; else None.

        If they fill the disk, their copies would take the room of all other topics' sends.
        """
        is_short = topic in self.closed and self.slack() < size + self.action.demands.work / 4
        return self.topic_refusal(topic) if is_short and self._beyond_work() >= 0 else None

    def _beyond_work(self) -> float:
        """Return the free bytes beyond the working room; negative: nothing can be carried."""
        work = self.action.demands.work
        return self.slack(Append.RESCUE) - work if self.action.carries and work else -math.inf

    def _has_retries(self, group: str) -> bool:
        return any(
            group in h.groups and h.topic.startswith(RETRY_PREFIX) for h in self.unread.holds
        )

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
        found, demands = [], self.action.demands
        for disk, free in self._free():
            floor = floors(disk, demands, self._file_bytes)[Append.SEND]
            cleaning = max(disk.limits.forced, CLEANING_ROOM * demands.work) + demands.growth
            found.append((free - floor, max(cleaning - floor, 0)))
        return found

    def slack(self, kind: Append = Append.SEND) -> float:
        """Return the bytes of a kind that this disk, a majority and the `_awaited` disks take."""
        demands, file_bytes = self.action.demands, self._file_bytes
        up, awaited = (
            [free - floors(disk, demands, file_bytes)[kind] for disk, free in some]
            for some in (self._free(), self._awaited())
        )
        return min(up[0], of_majority(up, self.quorum), *awaited)

    def _awaited(self) -> list[tuple[Disk, int]]:
        """Return the voters' disks without a minority's other files, if removals can make room.

        The log must not outgrow any of them, even that of a silent node: a group that needs this
        node could no longer commit the removals. It is too late for one that is outgrown already.
        """
        action = self.action
        is_removing = action.demands.is_rationed and not action.blocking
        if not (is_removing or (action.carries and self._config.clean_file_forcibly_enable)):
            return []
        found = ((disk, self._free_of(disk)) for disk in without_other_files(self.disks))
        return [(disk, free) for disk, free in found if disk.is_up or (disk.votes and free > 0)]

    def _free(self) -> list[tuple[Disk, int]]:
        return [(disk, self._free_of(disk)) for disk in self.disks if disk.is_up]

    def _free_of(self, disk: Disk) -> int:
        begin_pos = self.measured.begin_pos
        return disk.space - (self.staged_pos() - begin_pos - self.in_transit(begin_pos))

    # --- what tools show ----------------------------------------------------------------------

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
    def excess(self) -> int:
        """The bytes that this disk lacks before it removes young files; 0 if it never does."""
        is_allowed = self._config.clean_file_forcibly_enable
        return max(self.limits.forced - self.use.free, 0) if is_allowed else 0

    @property
    def last_bytes(self) -> int:
        """See `admission.last_bytes`."""
        return last_bytes(self.use.size, self._file_bytes)

    @property
    def futile_removal(self) -> str:
        """Why no young file is removed although the disk needs room; "" if that is not so."""
        size = bytes_text(self.unfreed.size)
        return f"the removal of {size} of log files has freed no space" * self.unfreed.is_futile

    @property
    def failed_append(self) -> str:
        """The error of a recent append, unless the log has got a new file since; else ""."""
        text, file_end_pos, failed_ms = self._failed_append
        is_recent = self._mono_ms() - failed_ms < _FAILURE_REPORTED_MS
        return text if is_recent and self._log_bounds()[1] <= file_end_pos else ""

    @property
    def state(self) -> DiskState:
        """What tools show."""
        if self._refusal or self.closed:
            return DiskState.FULL
        if self.excess:
            return DiskState.REMOVING
        has_enough = 0 < self._config.disk_space_enough_free_bytes <= self.use.free
        is_near = self.use.free < _NEAR_LIMIT * max(self.limits.forced, self.limits.full)
        is_near |= self.use.ratio > NEARLY_FULL_RATIO and not has_enough
        return DiskState.NEARLY_FULL if is_near else DiskState.FINE

    # --- measuring ----------------------------------------------------------------------------

    def watch(self, files: Segments) -> None:
        """Follow the removals and the failed appends of a log."""

        def failed(error: Exception) -> None:
            pos = self._log_bounds()[1]
            self._failed_append = str(error), pos + -pos % files.segment_bytes, self._mono_ms()

        self._files, files.freeing, files.on_failed_append = files, self.freeing, failed

    @contextmanager
    def freeing(self, size: int) -> Iterator[None]:
        """A context that measures what a log file's removal frees; it may run in a thread."""
        before = self._free_bytes()
        yield
        self._freed.append(
            (size, max(map(operator.sub, self._free_bytes(), before, strict=False), default=0))
        )

    def _free_bytes(self) -> list[int]:
        with suppress(OSError):
            return [use.unused for use in self._read()]
        return []

    def follow(self, action: Action, unread: Unread) -> None:
        """Apply a decision of the policy, which has used this survey."""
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

    def measure(self) -> None:
        """Measure the disks; when that fails, the last values stay."""
        # A thread frees the space of a removed file. First count the files, then what is freed.
        emptying = self._files.emptying * self._file_bytes if self._files else 0
        freed, before = [self._freed.popleft() for _ in range(len(self._freed))], self.use.unused
        try:
            found = [(use, DiskLimits.of(self._config, use)) for use in self._read()]
            self.use, limits = max(found, key=lambda one: one[1].full / max(one[0].free, 1))
            self.limits = limits._replace(forced=limits.forced - self.spare_bytes)
        except OSError as e:
            log.warning("cannot measure the use of the disk: %s", e)
        self._follow_removals(freed, self.use.unused - before)
        (begin_pos, end_pos), use = self._log_bounds(), self.use
        bounds = max(begin_pos - emptying, 0), end_pos
        unfreed = self.unfreed.size, self.unfreed.is_futile
        self.measured = Measured(
            use.size, use.free, use.device, *bounds, *unfreed, self.spare_bytes
        )
        self.judge()
        for listener in self.listeners:
            listener()

    def _follow_removals(self, removals: list[tuple[int, int]], gained: int) -> None:
        unfreed, was_futile, now_ms = self.unfreed, self.unfreed.is_futile, self._mono_ms()
        for size, freed in removals:
            unfreed.removed(size, max(freed, gained), now_ms)
        unfreed.measured(self.use.unused, now_ms)
        if not (self.excess or self.use.free < CLEANING_ROOM * self.action.demands.work):
            unfreed.clear()
        if unfreed.is_futile and not was_futile:
            log.error("%s, so only expired ones go; see mqadmin doctor", self.futile_removal)

    def judge(self) -> None:
        """Decide which appends the disks take. It needs no I/O, because no append changes a space.

        So a burst of appends is stopped before it is written, however late its commit is.
        """
        self.disks, self.quorum = self._group_disks(self.measured)
        demands, file_bytes = self.action.demands, self._file_bytes
        taken = [highest_taken(free, floors(d, demands, file_bytes)) for d, free in self._free()]
        self._highest = Append(int(min(taken[0], of_majority(taken, self.quorum))))
        for disk, free in self._awaited():
            kind = highest_taken(free, floors(disk, demands, file_bytes))
            self._highest = min(self._highest, max(kind, Append.RELEASE))
        step = _SHARE_OF_ROOM * min(margin - gap for margin, gap in self.margins())
        step = min(step, file_bytes, SURVEY_SHARE * min(disk.size for disk in self.disks))
        least = min(_SHARE_OF_FILE * file_bytes, _STEP_BYTES, self.use.free / 4)
        self.step_bytes = max(step, least)
        self.due_pos = self.measured.end_pos + self.step_bytes
        self.judged_pos = self.staged_pos() + self.step_bytes
        reason = None if self.takes(Append.SEND) else self._reason(is_own=taken[0] < Append.SEND)
        if reason and not (self._refusal or self._config.is_slave):
            log.error("sends are refused from now on: %s", reason)
        elif self._refusal and not (reason or self._config.is_slave):
            log.warning("sends are accepted again: the disk is %.1f%% full", self.use.ratio * 100)
        self._refusal = reason and _REFUSED + reason
        if reason or self.closed or self.action.blocking:  # room may return without an append
            self.hurry()

    @property
    def _is_crowded(self) -> bool:
        """Whether other files leave no room for sends, even without any complete log file."""
        return self.slack() + self.log_bytes - self.end_pos % self._file_bytes < 0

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

    def measure_soon(self) -> None:
        """Measure in the next loop iteration; call it when the log has reached `due_pos`."""
        self.due_pos = math.inf
        asyncio.get_running_loop().call_soon(self.measure)
        self._has_grown.set()

    def hurry(self) -> None:
        """Let `repeat` run a check soon."""
        self._is_urgent.set()

    async def repeat(
        self, check: Callable[[bool], Awaitable[bool]], on_stop: Callable[[Exception], None]
    ) -> None:
        """Measure and call `check`: with True at each `cleanResourceInterval`, and after `hurry`.

        `check` returns whether a removal is under way. Its error ends this, through `on_stop`.
        """
        now_s, pause_s = asyncio.get_running_loop().time, 0.0
        regular_s = now_s()
        while True:
            due_s = regular_s + self._config.clean_resource_interval_ms / 1000
            if self._is_urgent.is_set():
                await wait_up_to(min(pause_s, due_s - now_s()), self._has_grown.wait())
            await wait_up_to(due_s - now_s(), self._is_urgent.wait())
            is_regular = now_s() >= due_s or not self._is_urgent.is_set()
            self._is_urgent.clear()
            self._has_grown.clear()
            self.measure()
            try:
                pause_s = _SHORTEST_PAUSE_S if await check(is_regular) else _BLOCKED_PAUSE_S
            except (LedgerMQError, OSError) as e:
                on_stop(e)
                return
            regular_s = now_s() if is_regular else regular_s
