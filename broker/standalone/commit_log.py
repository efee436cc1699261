"""The standalone commitlog: records one after the other, in files named by their start offset.

Not thread safe, but for `sync`, `read` and `first_store_ms`, which may run in a thread.
`recovery.open_commit_log` makes one.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from itertools import accumulate
from operator import itemgetter

from ledgermq.broker.log.record_head import HEAD_BYTES, size_of, store_time_ms
from ledgermq.dledger.errors import CallerError, DamagedError, InvariantError
from ledgermq.dledger.store.atomic_writes import AtomicWrites
from ledgermq.dledger.store.ledger import Tail
from ledgermq.dledger.store.segments import Segments
from ledgermq.dledger.store.zero_ahead import ZeroAhead

from . import scan

_RECENT_BYTES = 16 << 20
_PHYSICAL_OFFSET = slice(28, 36)
_start_of = itemgetter(0)


class CommitLog:
    """Appends and reads records, and removes the oldest files.

    `reserve` returns the offset of the next record, `stage` adds it, and `write_staged` writes all
    staged records at once.

    Attributes:
        segments: the files.
        begin_pos: first byte kept.
        end_pos: byte after the last record; the next one lands here or starts the next file.
    """

    def __init__(
        self, segments: Segments, end_pos: int, on_synced: Callable[[int], None] = lambda _: None
    ) -> None:
        """A log whose last record ends at `end_pos`; only zeros follow.

        `on_synced` is called after each fsync, in its thread, with the flushed position.
        """
        self.segments = segments
        self._on_synced = on_synced
        self.segment_bytes = segments.segment_bytes
        self.begin_pos = min(segments.bases, default=end_pos)
        self.end_pos = end_pos
        self._recent = _Recent(self.segment_bytes)
        self._writes = AtomicWrites(segments)
        self.zero_ahead: ZeroAhead | None = None
        # Staged bytes: complete batches, and the parts of the last one. Each is within one file.
        self._batches: list[tuple[int, bytes]] = []
        self._parts: list[bytes] = []
        self._batch_start = end_pos
        self._staged_end = end_pos

    def zero_ahead_in(self, executor: Executor) -> None:
        """Let a thread write zeros ahead of the end; for logs that sync every write."""
        self.zero_ahead = ZeroAhead(self.segments, executor)

    # --- appending ----------------------------------------------------------------------------

    def begin_at(self, pos: int) -> None:
        """Let an empty log begin at `pos`, the start of a file.

        Raises:
            InvariantError: the log has records, or no file starts there.
        """
        if self.begin_pos < self.end_pos or pos % self.segment_bytes:
            raise InvariantError(f"{self.segments.folder}: the log cannot begin at {pos}")
        for base in reversed(self.segments.bases):
            self.segments.drop_from(base)
        self.begin_pos = self.end_pos = pos
        self.drop_staged()

    def reserve(self, record_bytes: int) -> int:
        """Return the physical offset of the next record, which must be staged next.

        Raises:
            CallerError: the record is larger than a file.
        """
        longest = self.segment_bytes - scan.BLANK_BYTES
        if record_bytes > longest:
            raise CallerError(
                f"a record of {record_bytes} bytes cannot be stored; one has at most {longest}"
                " (mappedFileSizeCommitLog)"
            )
        return scan.place(self._staged_end, record_bytes, self.segment_bytes)

    def reserve_batch(self, sizes: Sequence[int]) -> list[int]:
        """Return the physical offsets of consecutive records, as `reserve` does for one."""
        if self.has_room(sum(sizes)):
            return [*accumulate(sizes, initial=self._staged_end)][:-1]
        end, places = self._staged_end, []
        for size in sizes:
            if size > self.segment_bytes - scan.BLANK_BYTES:
                self.reserve(size)
            pos = scan.place(end, size, self.segment_bytes)
            places.append(pos)
            end = pos + size
        return places

    def has_room(self, size: int) -> bool:
        """Whether records of so many bytes fit the file of the last staged one."""
        return size <= self.tail()[3]

    def tail(self) -> Tail:
        """Return what the next record continues; the log has no entries, so no index and chain."""
        left = self.segment_bytes - self._staged_end % self.segment_bytes
        return 0, self._staged_end, 0, left - scan.BLANK_BYTES

    def stage(self, record: bytes) -> int:
        """Add a record at the place `reserve` returned; `write_staged` writes it.

        Returns:
            The byte after the record.

        Raises:
            InvariantError: the record has another physical offset.
        """
        pos = self.reserve(len(record))
        if int.from_bytes(record[_PHYSICAL_OFFSET]) != pos:
            raise InvariantError(f"the staged record has another offset than its place {pos}")
        if pos != self._staged_end:
            self._parts.append(scan.blank(pos - self._staged_end))
            self._close_run()
            self._batch_start = pos
        self._parts.append(record)
        self._staged_end = pos + len(record)
        return self._staged_end

    def _close_run(self) -> None:
        if self._parts:
            self._batches.append((self._batch_start, b"".join(self._parts)))
            self._parts = []

    def write_staged(self) -> int:
        """Write the staged records without a sync; returns the new end of the log.

        Raises:
            DiskFullError: nothing was appended.
            StorageError: the disk failed; stop the node.
        """
        self._close_run()
        if self.zero_ahead is not None:
            self.zero_ahead.before_write(self._staged_end)
        try:
            self._writes.write(self._batches)
        except BaseException:
            self.drop_staged()
            raise
        for start, data in self._batches:
            self._recent.add(start, data)
        self._batches = []
        self.end_pos = self._batch_start = self._staged_end
        if self.zero_ahead is not None:
            self.zero_ahead.after_write(self.end_pos)
        return self.end_pos

    def drop_staged(self) -> None:
        """Drop the staged records."""
        self._batches, self._parts = [], []
        self._batch_start = self._staged_end = self.end_pos

    def sync(self) -> None:
        """Sync everything written so far. May run in a thread.

        Raises:
            StorageError: written records may be lost; stop the node.
        """
        end_pos = self.end_pos  # what is written meanwhile belongs to the next fsync
        self.segments.sync()
        self._on_synced(end_pos)

    # --- reading ------------------------------------------------------------------------------

    def cached(self, pos: int, max_bytes: int) -> bytes | None:
        """Records from `pos` on in one file, from memory; None: they are not in memory.

        Returns complete records: at least one, up to `max_bytes`. The last record of a file is
        followed by its blank. If the result begins with a blank (`scan.is_blank`), the log
        continues in the next file.
        """
        return self._recent.get(pos, max_bytes)

    def read(self, pos: int, size: int) -> bytes:
        """Up to `size` bytes at `pos`; fewer at the end of a file, b"" if there is no file.

        May wait for the disk.
        """
        return self.segments.read(pos, size)

    def read_records(self, pos: int) -> bytes:
        """Records from `pos` on in one file, as `cached`; may wait for the disk."""
        data = self.segments.read(pos, scan.CHUNK_BYTES)
        size = size_of(data)
        return data if size <= len(data) else self.segments.read(pos, size)

    def read_nowait(self, pos: int, size: int) -> bytes | None:
        """`size` bytes at `pos` of one file if the page cache has them all, else None."""
        return self.segments.read_nowait(pos, size)

    def damaged(self, pos: int, what: str) -> DamagedError:
        """The error for damage at `pos`, with file, byte, and what to do."""
        return damage(self.segments, pos, what)

    # --- files --------------------------------------------------------------------------------

    def first_store_ms(self, base: int) -> int | None:
        """Store time of the first record in the file that starts at `base`. May run in a thread."""
        return first_store_ms(self.segments, base)

    def drop_below(self, base: int) -> None:
        """Remove the files that start before `base`, which must be the start of a kept file.

        Raises:
            InvariantError: no file of the log starts at `base`.
            OSError: the disk failed; stop the node.
        """
        if base not in self.segments.bases or base > self.end_pos:
            raise InvariantError(f"{self.segments.folder}: no file of the log starts at {base}")
        gone = [b for b in self.segments.bases if b < base]
        self.begin_pos = base
        for start in gone:
            # One by one, each on disk before the next: a loss of power must leave no gap.
            self.segments.drop_below(start + self.segment_bytes)

    def close(self) -> None:
        """Close the files without a sync."""
        try:
            if self.zero_ahead is not None:
                self.zero_ahead.settle()
        finally:
            self.segments.close()


def first_store_ms(segments: Segments, base: int) -> int | None:
    """Store time (ms since 1970) of the first record in the file that starts at `base`.

    None: the file has no record. May wait for the disk.
    """
    return store_time_ms(segments.read(base, HEAD_BYTES))


def damage(segments: Segments, pos: int, what: str, *, is_short: bool = False) -> DamagedError:
    """The error for flushed bytes that are missing or damaged at `pos`.

    `is_short`: the log ends too early, and may be whole up to there.
    """
    path = segments.path_of(pos)
    # Without the checkpoint a start does not know that the file was longer.
    is_whole = pos - pos % segments.segment_bytes in segments.whole
    stretch = "" if is_whole else f", and type: truncate -s {segments.segment_bytes} {path}"
    way_out = (
        f"to go on without the messages that are missing, move the file `checkpoint` away{stretch}"
        if is_short
        else f"to keep the files before {path.name}, move it and the files after it away, and the"
        " file `checkpoint` too"
    )
    return DamagedError(
        path,
        pos % segments.segment_bytes,
        f"{what}. It was on disk once, and a broker without a group has no other node to repair it"
        f" from: restore a copy of the store; or, {way_out}",
    )


class _Recent:
    """The newest bytes of the log, as in its files.

    Invariant: batches are in order, each within one file, and the last ends at the log's end.
    """

    def __init__(self, segment_bytes: int, max_bytes: int = _RECENT_BYTES) -> None:
        self._segment_bytes = segment_bytes
        self._max_bytes = max_bytes
        self._batches: list[tuple[int, bytes]] = []
        self._bytes = 0

    def add(self, start: int, data: bytes) -> None:
        self._batches.append((start, data))
        self._bytes += len(data)
        if self._bytes > self._max_bytes:
            self._trim()

    def _trim(self) -> None:
        """Drop a quarter at once: removing batches one by one would move all others each time."""
        count = 0
        while self._bytes > self._max_bytes * 3 // 4 and count < len(self._batches) - 1:
            self._bytes -= len(self._batches[count][1])
            count += 1
        del self._batches[:count]

    def get(self, pos: int, max_bytes: int) -> bytes | None:
        batches = self._batches
        if not batches or pos < batches[0][0]:
            return None
        at = (
            len(batches) - 1
            if pos >= batches[-1][0]
            else bisect_right(batches, pos, key=_start_of) - 1
        )
        start, data = batches[at]
        if pos >= start + len(data):
            return None
        parts: list[bytes] = []
        size, begin = 0, pos - start
        while True:
            length = len(data) - begin
            if size + length > max_bytes:
                length = _whole(data, begin, start, max_bytes - size, must=not parts)
            parts.append(data[begin : begin + length] if length < len(data) else data)
            size += length
            at += 1
            if (
                begin + length < len(data)
                or at == len(batches)
                or not self._goes_on(at, pos + size)
            ):
                return parts[0] if len(parts) == 1 else b"".join(parts)
            start, data = batches[at]
            begin = 0

    def _goes_on(self, at: int, pos: int) -> bool:
        """Whether batch `at` starts at `pos`, in the same file as the batch before it."""
        return self._batches[at][0] == pos and pos % self._segment_bytes != 0


def _whole(data: bytes, begin: int, start: int, max_bytes: int, *, must: bool) -> int:
    """Size of the complete records from byte `begin` on that fit; at least one if `must`."""
    length = 0
    for at, size in scan.walk(memoryview(data)[begin:], start + begin):
        if at + size > max_bytes and not (must and at == 0):
            break
        length = at + size
    return length or (scan.BLANK_BYTES if must else 0)
