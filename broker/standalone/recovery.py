"""Opening a standalone commitlog after any kind of stop.

The mark in the checkpoint has the position up to which the log was synced. The records after it are
checked one by one and written again, because after a failed sync the page cache has bytes that the
disk lacks. The first bytes that are not a record end the log:

- Before the mark they are damage, and the start is refused: no other node can repair the log.
- After the mark, and after an unclean stop, they are a torn tail, which is cut.
- They are damage too if the record must have been on disk: by the checkpoint's times, after a clean
  stop, or because too much follows. The same holds for a record with an intact one after it, when
  the machine has not lost power.

The store of a Java broker has no mark. After a clean stop the last three files are checked. After
an unclean one the check starts at the newest file whose first message was on disk by the
checkpoint's times.

Source: docs/internals/upstream/message-format.md §7; recoverNormally and recoverAbnormally of
CommitLog.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ledgermq.base import clock
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.broker.log.record_head import HEAD_BYTES, size_of, store_time_ms
from ledgermq.dledger.disk import Disk, OsDisk
from ledgermq.dledger.store.segments import Segments
from ledgermq.remoting.message.record import RecordError

from . import scan
from .checkpoint import Checkpoint
from .commit_log import CommitLog, damage, first_store_ms

log = logging.getLogger(__name__)

_READ_BYTES = 4 << 20
_CLEAN_FILES = 3
# The checkpoint's times may be ahead of the disk by this much. Source: getMinTimestamp.
_TIMES_AHEAD_MS = 3000
# How far after the log's end an intact record is searched: beyond a damaged record of the largest
# size, and another one after it.
_LOOK_AHEAD_BYTES = 33 << 20
# More than any disk writes between two syncs.
_LONGEST_TAIL_BYTES = 1 << 30
_PROGRESS_MS = 1000
# The last bytes of a record are never all zero: they are part of its topic or properties.
_SURE_BYTES = 8


@dataclass(frozen=True, slots=True)
class Recovered:
    """Result of a recovery.

    Attributes:
        dispatch_from: queues and index may lack the records from here on.
        was_clean: the process before this one stopped cleanly.
        truncated_bytes: size of the torn tail that was cut.
        checked_from: from here on every record was checked.
    """

    dispatch_from: int
    was_clean: bool
    truncated_bytes: int
    checked_from: int


def open_commit_log(
    folder: Path,
    segment_bytes: int,
    disk: Disk | None = None,
    *,
    checkpoint: Checkpoint,
    was_aborted: bool,
    lost_power: bool = True,
    mono_ms: Callable[[], int] = clock.mono_ms,
) -> tuple[CommitLog, Recovered]:
    """Open or create the log in `folder`. Blocks, for long after an unclean stop.

    Args:
        folder: folder of the files; created if missing.
        segment_bytes: size of each file.
        disk: the disk of this machine unless given.
        checkpoint: the checkpoint of the store.
        was_aborted: the previous process did not stop cleanly.
        lost_power: the machine may have lost power since. Only then can bytes be missing before
            later ones: the writes of a killed process stay in the page cache.
        mono_ms: steady clock, for progress reports.

    Raises:
        DamagedError: bytes are missing or damaged that were synced before.
        CallerError: the log has another segment size.
        DiskFullError: records that may not be synced could not be written again.
    """
    # A loss of power can shorten a file that was not synced yet.
    repair_size = checkpoint.segment_bytes == segment_bytes
    segments = Segments(
        folder, segment_bytes, repair_size=repair_size, disk=disk or OsDisk(), names=BROKER_NAMES
    )
    try:
        opened = _Recovery(
            segments, checkpoint, mono_ms, clean=not was_aborted, lost_power=lost_power
        ).run()
    except BaseException:
        segments.close()
        raise
    checkpoint.segment_bytes = segment_bytes
    return opened


class _Recovery:
    """The steps of one recovery."""

    def __init__(
        self,
        segments: Segments,
        checkpoint: Checkpoint,
        mono_ms: Callable[[], int],
        *,
        clean: bool,
        lost_power: bool,
    ) -> None:
        self.segments = segments
        self.checkpoint = checkpoint
        self.clean = clean
        self.lost_power = lost_power
        self.begin = min(segments.bases, default=0)
        # Everything before this position was synced.
        self.flushed = checkpoint.mark.flushed_pos if checkpoint.mark else 0
        # Store time of the last intact record.
        self._last_ms = 0
        self._mono_ms = mono_ms
        self._reported_ms = mono_ms()

    def run(self) -> tuple[CommitLog, Recovered]:
        self._check_files()
        start = self._start()
        end, broken_at, why = self._scan(start)
        if end < self.flushed:
            raise damage(self.segments, broken_at, why)
        truncated = 0
        if self.segments.bases:
            truncated = self._used_end(end) - end
            if truncated:
                self._refuse_damage(broken_at, why)
                self._warn(end, truncated, why)
            self._cut(end)
            self.segments.sync()
        mark = self.checkpoint.mark
        dispatched = start if mark is None else min(max(mark.dispatched_pos, self.begin), end)
        return CommitLog(self.segments, end, self.checkpoint.advance), Recovered(
            dispatched, self.clean, truncated, start
        )

    # --- before the scan ----------------------------------------------------------------------

    def _check_files(self) -> None:
        """Raise DamagedError if a file is missing, or the log ends before the checkpoint's mark."""
        segments, size, flushed = self.segments, self.segments.segment_bytes, self.flushed
        bases = segments.bases
        reached = bases[-1] + size if bases else 0
        if flushed > reached:
            gone = reached if bases else (flushed - 1) // size * size
            what = f"the file is missing; the checkpoint says that the log reached byte {flushed}"
            raise damage(segments, gone, what)
        for base in range(self.begin, reached, size):
            if base not in bases:
                last = segments.path_of(bases[-1])
                raise damage(segments, base, f"the file is missing, but {last} exists")
        last_bytes = segments.read(flushed - _SURE_BYTES, _SURE_BYTES) if flushed % size else b"-"
        if flushed > self.begin and not any(last_bytes):
            what = f"the checkpoint says that the log reached byte {flushed}; it has zeros there"
            raise damage(segments, flushed - _SURE_BYTES, what, is_short=True)

    def _start(self) -> int:
        """The position from which records must be checked."""
        mark, bases = self.checkpoint.mark, self.segments.bases
        if mark is not None:
            # A file that lost its end may have lost more.
            cut_short = [b for b in bases if b not in self.segments.whole]
            return max(min(mark.flushed_pos, mark.dispatched_pos, *cut_short), self.begin)
        if not bases:
            return 0
        if self.clean:
            return bases[-_CLEAN_FILES:][0]
        on_disk_ms = self._on_disk_ms
        for base in reversed(bases):
            first_ms = first_store_ms(self.segments, base)
            if first_ms is not None and first_ms <= on_disk_ms:
                return base
        return bases[0]

    @property
    def _on_disk_ms(self) -> int:
        """Messages up to this store time are on disk, in the log and in the queues."""
        times = self.checkpoint.times
        return min(times.physic_ms, times.logics_ms) - _TIMES_AHEAD_MS

    # --- the scan -----------------------------------------------------------------------------

    def _scan(self, start: int) -> tuple[int, int, str]:
        """Check the records from `start` on, and rewrite those that may not be on disk.

        Returns:
            The end of the last record, the position after it, and why no record is there.
        """
        segments = self.segments
        end = pos = start
        wanted = _READ_BYTES
        while True:
            data = segments.read(pos, wanted)
            taken, why = self._whole_records(data, pos)
            if taken:
                self._write_again(pos, data[:taken])
                end = pos = pos + taken
                wanted = _READ_BYTES
                self._report(pos)
                continue
            left = self._left(pos)
            if data[: scan.BLANK_BYTES] == scan.blank(left) and pos + left in segments.bases:
                self._write_again(pos, data[: scan.BLANK_BYTES])
                pos += left
            elif len(data) < min(size_of(data), left):
                # The record is larger than one read.
                wanted = size_of(data)
            else:
                return end, pos, why

    def _whole_records(self, data: bytes, pos: int) -> tuple[int, str]:
        """(size of the intact records that `data` begins with, why no other one follows)."""
        view, at = memoryview(data), 0
        file_at, left = pos % self.segments.segment_bytes, self._left(pos)
        try:
            while True:
                peek = scan.check(view[at:], pos + at, left - at)
                end = at + peek.size
                # Only where a write may be torn: properties may contain zeros.
                may_be_torn = not self.clean and pos + end > self.flushed
                if may_be_torn and scan.lost_sector(peek.properties, file_at + end):
                    return at, "the end of a record is missing"
                at, self._last_ms = end, peek.store_timestamp_ms
        except RecordError as e:
            return at, e.remark

    def _left(self, pos: int) -> int:
        """Bytes from `pos` to the end of its file."""
        return scan.next_file(pos, self.segments.segment_bytes) - pos

    def _write_again(self, pos: int, data: bytes) -> None:
        """Write bytes again so that the next sync covers them, unless they were synced before.

        A clean stop of a Java broker counts as a sync: its log need not be written again.
        """
        known = max(self.flushed - pos, 0)
        if known < len(data) and not (self.clean and self.checkpoint.mark is None):
            self.segments.write(pos + known, memoryview(data)[known:])

    def _report(self, pos: int) -> None:
        now_ms = self._mono_ms()
        if now_ms - self._reported_ms >= _PROGRESS_MS:
            self._reported_ms = now_ms
            last = self.segments.bases[-1] + self.segments.segment_bytes
            log.info("%s: checked up to %d of at most %d", self.segments.folder, pos, last)

    # --- after the scan -----------------------------------------------------------------------

    def _used_end(self, end: int) -> int:
        """Byte after the last one from `end` on that is not zero."""
        used = end
        for base in self.segments.bases:
            if base + self.segments.segment_bytes > end:
                for pos, size in self.segments.written_after(max(base, end)):
                    written = len(self.segments.read(pos, size).rstrip(b"\0"))
                    used = pos + written if written else used
        return used

    def _refuse_damage(self, broken_at: int, why: str) -> None:
        """Refuse the start if the bytes after the log's end cannot be a torn tail.

        Raises:
            DamagedError: cutting them would lose synced messages.
        """
        later = [b for b in self.segments.bases if b > broken_at]
        for start in (broken_at, *later[:1]):
            data = self.segments.read_around(start, _LOOK_AHEAD_BYTES)
            found = scan.find_intact(data, start, self.segments.segment_bytes)
            if found is None or self._is_left_over(found):
                continue
            if self.clean or not self.lost_power or self._is_old(found):
                raise damage(
                    self.segments, broken_at, f"{why}, but an intact record follows at {found}"
                )
        for base in later:
            if (
                base - broken_at > _LONGEST_TAIL_BYTES
                and first_store_ms(self.segments, base) is not None
            ):
                path = self.segments.path_of(base)
                raise damage(self.segments, broken_at, f"{why}, but the later {path} has records")

    def _is_left_over(self, pos: int) -> bool:
        """Whether a Java broker had cut the record at `pos` from the log.

        It does not zero what it cuts, and writes over it later: the rest is older than the last
        record of the log.
        Source: truncateDirtyFiles of MappedFileQueue.
        """
        store_ms = store_time_ms(self.segments.read(pos, HEAD_BYTES))
        return self.checkpoint.mark is None and store_ms is not None and store_ms < self._last_ms

    def _is_old(self, pos: int) -> bool:
        """Whether the record at `pos` was on disk by the checkpoint's times."""
        store_ms = store_time_ms(self.segments.read(pos, HEAD_BYTES))
        return store_ms is not None and store_ms <= self._on_disk_ms

    def _warn(self, end: int, truncated: int, why: str) -> None:
        log.warning(
            "%s: the log ends at byte %d of this file; %d bytes after it were cut off: %s",
            self.segments.path_of(end),
            end % self.segments.segment_bytes,
            truncated,
            why,
        )

    def _cut(self, end: int) -> None:
        """Remove everything after the end."""
        for base in reversed([b for b in self.segments.bases if b > end]):
            # One by one, each on disk before the next: a loss of power must leave no gap.
            self.segments.drop_from(base)
        self.segments.clear_after(end)
