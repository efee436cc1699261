"""Measures a broker's disks, more often near a limit."""

import asyncio
import logging
import math
import operator
import shutil
import zlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, override

from ledgermq.base import clock
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import wait_up_to
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.pacer import Pacer
from ledgermq.dledger.store.segments import Segments
from ledgermq.remoting.bodies.route import NEARLY_FULL_RATIO, DiskState

from .admission import CLEANING_ROOM, last_bytes
from .disks import Measured
from .free_room import GroupDisks
from .intake import Intake
from .limits import DiskLimits, DiskUse, bytes_text
from .neighbours import Neighbour
from .unfreed_space import UnfreedSpace

log = logging.getLogger(__name__)

ReadDisks = Callable[[], Sequence[DiskUse]]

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


class DiskGauge(Intake):
    """Measures this node's fullest disk; it counts as empty until `measure`.

    Attributes:
        neighbours: see `Measurements`.
        spare_bytes: the size of the spare file.
        step_bytes, due_pos: the growth of the log until the next measurement, and its end then.
        judged_pos: an append that ends there or later must be followed by `judge`.
        unfreed: what the removals since the disk last had room have not freed.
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
        super().__init__(config, empty_disk()[0], log_bounds, group_disks)
        self._read = read
        self._mono_ms = mono_ms
        self._files: Segments | None = None
        self.unfreed = UnfreedSpace()
        # The size of each file that was removed since the last measurement, and what it has freed.
        self._freed: deque[tuple[int, int]] = deque()
        self._failed_append = "", 0, 0
        self.neighbours: dict[int, Neighbour] = {}
        self.pacer = Pacer()
        self.spare_bytes = 0
        self.step_bytes = self.due_pos = self.judged_pos = math.inf
        self.listeners: list[Callable[[], None]] = []
        self._is_urgent, self._has_grown = asyncio.Event(), asyncio.Event()

    # --- what tools show ----------------------------------------------------------------------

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

    @property
    def _ignored_bytes(self) -> int:
        """The part of the spare file that causes no removal; the disk may have shrunk since."""
        return min(self.spare_bytes, self.last_bytes)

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
        (begin_pos, end_pos), use = self._log_bounds(), self.use
        bounds = max(begin_pos - emptying, 0), end_pos
        unfreed = self.unfreed.size, self.unfreed.is_futile
        self.measured = Measured(
            use.size, use.free, use.device, *bounds, *unfreed, self._ignored_bytes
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

    @override
    def judge(self) -> None:
        """Also plan the next measurement."""
        super().judge()
        step = _SHARE_OF_ROOM * min(margin - gap for margin, gap in self.margins())
        step = min(step, self._file_bytes, SURVEY_SHARE * min(disk.size for disk in self.disks))
        least = min(_SHARE_OF_FILE * self._file_bytes, _STEP_BYTES, self.use.free / 4)
        self.step_bytes = max(step, least)
        self.due_pos = self.measured.end_pos + self.step_bytes
        self.judged_pos = self.staged_pos() + self.step_bytes
        if (
            self._refusal or self.closed or self.action.blocking
        ):  # room may return without an append
            self.hurry()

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
