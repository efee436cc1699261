"""Measures a broker's disks, more often near a limit, and keeps the admission up to date."""

import asyncio
import logging
import math
import operator
import shutil
import zlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from ledgermq.base import clock
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import wait_up_to
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.pacer import Pacer
from ledgermq.broker.log.room import Append, Pops, Sends
from ledgermq.dledger.store.segments import Segments
from ledgermq.remoting.bodies.route import NEARLY_FULL_RATIO, DiskState

from .admission import REFUSED, Admission, Retries
from .disks import Disk, Measured, divide
from .floors import CLEANING_ROOM, last_bytes
from .free_room import Room, Totals
from .limits import DiskLimits, DiskUse, bytes_text
from .neighbours import Neighbour
from .policy import Action
from .unfreed_space import UnfreedSpace

log = logging.getLogger(__name__)

ReadDisks = Callable[[], Sequence[DiskUse]]
# Takes this node's measurement; returns the members' disks, this node's first, and their quorum.
GroupDisks = Callable[[Measured], tuple[list[Disk], int]]

# The next measurement follows when the log has grown by this share of the room before a limit. Near
# a limit, it follows after this share of a log file, and at the latest after so many bytes.
_SHARE_OF_ROOM, _SHARE_OF_FILE, _STEP_BYTES = 1 / 8, 1 / 16, 1 << 20
# The policy decides again when the log has grown by this share of the smallest disk.
SURVEY_SHARE: Final = 1 / 64
# Pauses between checks that do not wait for `cleanResourceInterval`, unless the log grows.
_SHORTEST_PAUSE_S: Final = 0.05
_BLOCKED_PAUSE_S: Final = 0.5
# Tools also warn if the free space is less than this multiple of a limit.
_NEAR_LIMIT: Final = 1.2
_FAILURE_REPORTED_MS: Final = 60_000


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


class Sources(NamedTuple):
    """The functions by which retention reads the rest of the broker.

    Attributes:
        bounds: returns the first position of the log, and the one after its end.
        staged_pos: returns the end of the log with the appends that are not written yet.
        in_transit: returns the bytes of the parcels whose originals a log still has if it begins at
            the given position.
        promised, neighbours: see `EngineEvents`.
    """

    bounds: Callable[[], tuple[int, int]]
    staged_pos: Callable[[], int]
    in_transit: Callable[[int], int] = lambda _begin_pos: 0
    promised: Callable[[], int] = lambda: 0
    neighbours: Callable[[], Mapping[int, Neighbour]] = dict


class DiskStatus(NamedTuple):
    """The problems of a disk; each text is "" unless it applies.

    Attributes:
        refusal: why some or all sends are refused.
        futile_removal: why no young file is removed although the disk needs room.
        failed_append: the error of a recent append, unless the log has got a new file since.
    """

    refusal: str
    futile_removal: str
    failed_append: str


class DiskGauge:
    """Measures this node's fullest disk, which counts as empty until `measure`.

    Only the gauge assigns its attributes.

    Attributes:
        use, limits: those of that disk.
        measured: what this node reports to its leader.
        action: the last decision of the policy.
        closed: `action.closed`, for the path of sends.
        step_bytes, due_pos: the growth of the log until the next measurement, and its end then.
        judged_pos: an append that ends there or later must be followed by `judge`.
    """

    def __init__(
        self,
        config: BrokerConfig,
        read: ReadDisks,
        sources: Sources,
        *,
        files: Segments | None = None,
        group_disks: GroupDisks | None = None,
        spare_bytes: Callable[[], int] = lambda: 0,
        mono_ms: Callable[[], int] = clock.mono_ms,
    ) -> None:
        """The gauge follows the removals and the failed appends of `files`."""
        self._config, self._file_bytes = config, config.mapped_file_size_commit_log
        self._read, self._sources, self._files = read, sources, files
        self._group_disks = group_disks or (lambda own: (divide(config, [own]), 1))
        self._spare_bytes = spare_bytes
        self._mono_ms = mono_ms
        [self.use] = empty_disk()
        self.limits = DiskLimits.of(config, self.use)
        self.measured = Measured(self.use.size, self.use.free, 0, 0, 0)
        self.action, self.closed, self._surveyed = Action(), frozenset[str](), Totals()
        self.step_bytes = self.due_pos = self.judged_pos = math.inf
        self.pacer = Pacer()
        room = Room(config, self.action, divide(config, [self.measured]), 1, 0, 0, 0, 0, Totals())
        self._admission, self._takes_all = Admission(room, self.use), True
        self._unfreed = UnfreedSpace()
        # The size of each file that was removed since the last measurement, and what it has freed.
        self._freed: deque[tuple[int, int]] = deque()
        # The error of the last failed append, the end of its file, and its time.
        self._failure = "", 0, 0
        self._listeners: list[Callable[[], None]] = []
        self._is_urgent, self._has_grown = asyncio.Event(), asyncio.Event()
        if files is not None:
            files.freeing, files.on_failed_append = self._freeing, self._on_failed_append

    # --- questions ----------------------------------------------------------------------------

    def refusal(self, wanted: Append | Sends | Pops | Retries = Append.SEND) -> str | None:
        """Return why the disks refuse these appends; None if they take them."""
        if type(wanted) is Retries:  # they are admitted byte by byte, so they need the present room
            return self._admission._replace(room=self.room).refusal(wanted)
        return None if self._takes_all else self._admission.refusal(wanted)

    @property
    def end_pos(self) -> int:
        """The position after the end of the log."""
        return self._sources.bounds()[1]

    @property
    def room(self) -> Room:
        """The room on the disks now, with the appends since the last measurement."""
        return self._room(self._admission.room.disks, self._admission.room.quorum)

    def _room(self, disks: list[Disk], quorum: int) -> Room:
        config, sources, surveyed = self._config, self._sources, self._surveyed
        begin_pos, end_pos = sources.bounds()
        staged_pos = sources.staged_pos()
        promised = 0 if config.clean_file_forcibly_enable else sources.promised()
        new = Totals(max(staged_pos - surveyed.end_pos, 0), max(promised - surveyed.promised, 0))
        in_transit, size = sources.in_transit(self.measured.begin_pos), end_pos - begin_pos
        return Room(config, self.action, disks, quorum, size, end_pos, staged_pos, in_transit, new)

    @property
    def excess(self) -> int:
        """The bytes that this disk must free, even with young files; 0 if those always stay."""
        is_allowed = self._config.clean_file_forcibly_enable
        return max(self.limits.forced - self.use.free, 0) if is_allowed else 0

    @property
    def state(self) -> DiskState:
        """How full the disk is, for tools."""
        if not self._takes_all:
            return DiskState.FULL
        if self.excess:
            return DiskState.REMOVING
        has_enough = 0 < self._config.disk_space_enough_free_bytes <= self.use.free
        is_near = self.use.free < _NEAR_LIMIT * max(self.limits.forced, self.limits.full)
        is_near |= self.use.ratio > NEARLY_FULL_RATIO and not has_enough
        return DiskState.NEARLY_FULL if is_near else DiskState.FINE

    @property
    def status(self) -> DiskStatus:
        """The problems of the disk, for tools."""
        refusal = self.refusal() or self.refusal(Sends(self.action.unread.largest(self.closed)))
        error, file_end_pos, failed_ms = self._failure
        is_recent = self._mono_ms() - failed_ms < _FAILURE_REPORTED_MS
        failure = error if is_recent and self.end_pos <= file_end_pos else ""
        return DiskStatus(refusal or "", self._futility, failure)

    @property
    def _futility(self) -> str:
        size = bytes_text(self._unfreed.size)
        return f"the removal of {size} of log files has freed no space" * self._unfreed.is_futile

    # --- the admission ------------------------------------------------------------------------

    def follow(self, action: Action, surveyed: Totals | None = None) -> None:
        """Apply a decision, whose survey has covered the appends of `surveyed`; None: all."""
        self._surveyed = surveyed or Totals(self.end_pos, self._sources.promised())
        before, self.action, self.closed = self.closed, action, action.closed
        self.judge()
        if self._config.is_slave:
            pass  # it takes no sends, and reports a lack of room when it stops copying
        elif topic := action.unread.largest(action.closed - before):
            log.error("sends to %s are refused: %s", topic, self.refusal(Sends(topic)))
        elif before and not action.closed:
            log.warning("unread messages no longer refuse the sends to any topic")

    def judge(self) -> None:
        """Renew the admission, and plan the next measurement.

        It needs no I/O, because no append changes a node's space (see `disks.py`). So a burst of
        appends is stopped before it is written, however late its commit is.
        """
        room, was_refused = self._room(*self._group_disks(self.measured)), self._admission.reason
        self._admission = Admission.of(room, self.use)
        reason = self._admission.reason
        self._takes_all = not (reason or self.closed)
        if reason and not (was_refused or self._config.is_slave):
            log.error("sends are refused from now on: %s", reason.removeprefix(REFUSED))
        elif was_refused and not (reason or self._config.is_slave):
            log.warning("sends are accepted again: the disk is %.1f%% full", self.use.ratio * 100)
        step = _SHARE_OF_ROOM * min(margin - gap for margin, gap in room.margins())
        step = min(step, self._file_bytes, SURVEY_SHARE * min(disk.size for disk in room.disks))
        least = min(_SHARE_OF_FILE * self._file_bytes, _STEP_BYTES, self.use.free / 4)
        self.step_bytes = max(step, least)
        self.due_pos = self.measured.end_pos + self.step_bytes
        self.judged_pos = room.staged_pos + self.step_bytes
        if self.action.blocking or not self._takes_all:  # room may return without an append
            self.hurry()

    # --- measuring ----------------------------------------------------------------------------

    def listen(self, listener: Callable[[], None]) -> None:
        """Call a function after each measurement."""
        self._listeners.append(listener)

    def measure(self) -> None:
        """Measure the disks; when that fails, the last values stay."""
        # A thread frees the space of a removed file. First count the files, then what is freed.
        emptying = self._files.emptying * self._file_bytes if self._files else 0
        freed, before = [self._freed.popleft() for _ in range(len(self._freed))], self.use.unused
        try:
            found = [(use, DiskLimits.of(self._config, use)) for use in self._read()]
            self.use, limits = max(found, key=lambda one: one[1].full / max(one[0].free, 1))
            self.limits = limits._replace(forced=limits.forced - self._ignored_bytes)
        except OSError as e:
            log.warning("cannot measure the use of the disk: %s", e)
        self._follow_removals(freed, self.use.unused - before)
        (begin_pos, end_pos), use = self._sources.bounds(), self.use
        bounds = max(begin_pos - emptying, 0), end_pos
        unfreed = self._unfreed.size, self._unfreed.is_futile
        self.measured = Measured(
            use.size, use.free, use.device, *bounds, *unfreed, self._ignored_bytes
        )
        self.judge()
        for listener in self._listeners:
            listener()

    @property
    def _ignored_bytes(self) -> int:
        """The part of the spare file that causes no removal; the disk may have shrunk since."""
        return min(self._spare_bytes(), last_bytes(self.use.size, self._file_bytes))

    def _on_failed_append(self, error: Exception) -> None:
        pos = self.end_pos
        self._failure = str(error), pos + -pos % self._file_bytes, self._mono_ms()

    @contextmanager
    def _freeing(self, size: int) -> Iterator[None]:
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

    def _follow_removals(self, removals: list[tuple[int, int]], gained: int) -> None:
        unfreed, was_futile, now_ms = self._unfreed, self._unfreed.is_futile, self._mono_ms()
        for size, freed in removals:
            unfreed.removed(size, max(freed, gained), now_ms)
        unfreed.measured(self.use.unused, now_ms)
        if not (self.excess or self.use.free < CLEANING_ROOM * self.action.demands.work):
            unfreed.clear()
        if unfreed.is_futile and not was_futile:
            log.error("%s, so only expired ones go; see mqadmin doctor", self._futility)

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
