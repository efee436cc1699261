"""Removes old files of a standalone commitlog.

The age of a file is the time since its last write, by the file system. Source:
docs/internals/upstream/broker-behaviour.md §11.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Protocol, override

from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.retention.room.gauge import ReadDisks, Sources
from ledgermq.broker.retention.room.policy import LogFile
from ledgermq.dledger.host import Host
from ledgermq.dledger.store.segments import Segments, translated_error

from .age_clock import AgeClock, local_hour
from .cleaner import BeforeRemoval, Cleaner, FindUnread, hold_nothing, keep_nothing

log = logging.getLogger(__name__)


class LogFiles(Protocol):
    """The files of a commitlog."""

    segments: Segments

    def drop_below(self, base: int) -> None:
        """Remove the files that start before `base`; they may have been deleted already."""


class ReadsUnderWay:
    """Counts the reads that run in threads, by file. Used on the event loop only."""

    def __init__(self, segment_bytes: int) -> None:
        self._segment_bytes = segment_bytes
        self._counts: Counter[int] = Counter()

    @contextmanager
    def reading(self, pos: int) -> Iterator[None]:
        """A context for a read at `pos`, until its thread has finished."""
        base = pos - pos % self._segment_bytes
        self._counts[base] += 1
        try:
            yield
        finally:
            self._counts[base] -= 1
            if not self._counts[base]:
                del self._counts[base]

    def __contains__(self, base: int) -> bool:
        """Whether the file that starts at `base` is being read."""
        return base in self._counts


class StandaloneCleaner(Cleaner):
    """Checks the files every `cleanResourceInterval`, and at once if the disk needs room.

    It removes the oldest file first and applies the rules again after each one, so that forced
    removal stops once there is room. A file that is being read stays until the next check, for at
    most `destroyMapedFileIntervalForcibly`; then it is emptied, and the read gets no more bytes.
    """

    def __init__(
        self,
        commit_log: LogFiles,
        config: BrokerConfig,
        host: Host,
        *,
        read_disks: ReadDisks,
        sources: Sources,
        dispatched: Callable[[], int],
        save_soon: Callable[[], None],
        on_begin_moved: Callable[[int], None],
        on_stop: Callable[[Exception], None],
        reads: ReadsUnderWay,
        before_removal: BeforeRemoval = keep_nothing,
        find_unread: FindUnread = hold_nothing,
        slaves_read_parcels: Callable[[], bool] = lambda: False,
        begin_parcels: Callable[[], Awaitable[None]] | None = None,
        flushed: Callable[[], Awaitable[None]] | None = None,
        last_store_ms: int = 0,
        mtime_ms: Callable[[int], int] | None = None,
        hour_of: Callable[[int], int] = local_hour,
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """Nothing happens before `start`.

        Args:
            commit_log: the log.
            host: clocks.
            read_disks: returns the use of the disks.
            dispatched: returns the position up to which records are in the queues; files with later
                records stay.
            save_soon: lets that position advance.
            on_begin_moved: is called with the new begin of the log.
            on_stop: the node must stop, for this reason.
            reads: current reads of the log.
            before_removal, find_unread: see `EngineEvents`.
            slaves_read_parcels, begin_parcels: see the abstract methods of `Cleaner`.
            flushed: waits until the log is on disk up to its present end.
            last_store_ms: see `AgeClock`.
            mtime_ms: returns the time of the last write, in ms since 1970, to the file that starts
                at an offset; read from the file system unless given.
            hour_of: ms since 1970 -> hour of the day, local.
            pause: waits for a number of seconds.
        """
        super().__init__(
            config,
            host,
            sources,
            AgeClock(host.wall_ms, host.mono_ms, last_store_ms),
            files=commit_log.segments,
            read_disks=read_disks,
            find_unread=find_unread,
            before_removal=before_removal,
            hour=lambda: hour_of(host.wall_ms()),
        )
        self.gauge.listen(self._measured)
        self._log = commit_log
        self._dispatched = dispatched
        self._save_soon = save_soon
        self._on_begin_moved = on_begin_moved
        self._on_stop = on_stop
        self._reads = reads
        self._slaves_read_parcels = slaves_read_parcels
        self._on_parcels = begin_parcels
        self._flushed = flushed
        self._mtime_ms = mtime_ms or self._file_time_ms
        self._pause = pause
        # Both concern the oldest file, and are times of the steady clock.
        self._retry_ms = 0
        self._read_since_ms: int | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Measure the disk now; check the files after each interval."""
        self.gauge.measure()
        if self.carrier is not None:
            self.lead()
        self._task = start_task(self.gauge.repeat(self.check, self._on_stop))

    @override
    def _others_read_parcels(self) -> bool:
        return self._slaves_read_parcels()

    @override
    async def _begin_parcels(self) -> None:
        if self._on_parcels is not None:
            await self._on_parcels()

    def _measured(self) -> None:
        if any(margin < gap for margin, gap in self.gauge.room.margins()):
            self.gauge.hurry()

    async def close(self) -> None:
        """Stop."""
        await cancel_all(self._task)

    async def check(self, is_regular: bool = True) -> bool:
        """Remove expired files, with a pause of `deleteCommitLogFilesInterval`.

        Returns:
            Whether a removal is under way, so that the next check may soon have work.

        Raises:
            StorageError: the disk failed; stop the node.
        """
        self.gauge.measure()
        await self._spare.renew()
        gauge, segments = self.gauge, self._log.segments
        for _ in range(self._config.delete_file_batch_max):
            base = min(segments.bases, default=0)
            bases = segments.bases[:-1]
            files = [LogFile(b + segments.segment_bytes, self._mtime_ms(b)) for b in bases]
            action = await self._decide(files, base, 0, is_regular=is_regular)
            if action is None:
                return False
            awaits_pops = action.blocking and not self._config.is_slave
            if self._spare.is_needed and (action.files or awaits_pops):
                self._spare.release()
            if not action.files:
                self._requested_checks = max(self._requested_checks - is_regular, 0)
                return gauge.measured.begin_pos < base
            following = files[0].end_pos
            if following > self._dispatched():
                self._save_soon()
                gauge.hurry()
                return True
            if not await self._prepare(following):
                return not self._stuck_pos
            if self._flushed is not None:
                await self._flushed()  # else a power loss could take both the copies and the file
            if not self._remove(base):
                return False
            await self._pause(self._config.delete_commit_log_files_interval_ms / 1000)
            gauge.measure()
        gauge.hurry()
        return True

    def _file_time_ms(self, base: int) -> int:
        path = self._log.segments.path_of(base)
        try:
            return path.stat().st_mtime_ns // 1_000_000
        except FileNotFoundError:
            return 0  # another program removed it: count it as expired
        except OSError as e:
            raise translated_error(e, path, "look") from e

    def _remove(self, base: int) -> bool:
        now_ms = self._mono_ms()
        if now_ms < self._retry_ms or self._is_being_read(base, now_ms):
            return False
        segments = self._log.segments
        path = segments.path_of(base)
        try:
            # Remove the name first: if that fails, the log still has the file.
            segments.disk.remove(path)
        except OSError as e:
            retry_ms = self._config.redelete_hanged_file_interval_ms
            self._retry_ms = now_ms + retry_ms
            log.warning("%s cannot be removed: %s. Next try in %d ms", path, e.strerror, retry_ms)
            return False
        following = base + segments.segment_bytes
        try:
            self._log.drop_below(following)
        except OSError as e:
            raise translated_error(e, path, "removal") from e
        self._read_since_ms = None
        log.info("%s removed: the log begins at %d", path, following)
        self._on_begin_moved(following)
        return True

    def _is_being_read(self, base: int, now_ms: int) -> bool:
        """Whether a read is in progress, and has not exceeded its limit."""
        if base not in self._reads:
            self._read_since_ms = None
            return False
        if self._read_since_ms is None:
            self._read_since_ms = now_ms
        waited_ms = now_ms - self._read_since_ms
        return waited_ms < self._config.destroy_mapped_file_interval_forcibly_ms
