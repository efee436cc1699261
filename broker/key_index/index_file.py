"""One file of the key index, in upstream's format.

All numbers are big-endian:

- header of 40 bytes: begin and end time i64 (ms), begin and end physical offset i64, slots in use
  i32, number of the next entry i32 (the first is 1)
- slots, i32 each: the number of the newest entry of a chain, 0 for none. The chain of a hash
  begins in slot `hash % slots`.
- entries of 20 bytes, by number: key hash i32, physical offset i64, seconds after the begin time
  i32, number of the previous entry of the chain i32

Source: RocketMQ IndexFile, IndexHeader.

Entries are written first, then slots, then the header. Entries that the header does not count are
not part of the index; `cut` removes them from the chains. The entries of records that the log no
longer has may be a hole, apart from the first and the last entry; see `free_below`.
"""

import errno
import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from ledgermq.base.errors import StorageError
from ledgermq.dledger.disk import Disk
from ledgermq.dledger.errors import DamagedError, DiskFullError

HEADER_BYTES = 40
SLOT_BYTES = 4
ENTRY_BYTES = 20
MAX_SECONDS = 0x7FFF_FFFF

ENTRY = struct.Struct(">iqii")
_HEADER = struct.Struct(">qqqqii")
_SLOT = struct.Struct(">i")
_NO_ENTRY = bytes(ENTRY_BYTES)
_NO_ROOM = (errno.ENOSPC, errno.EDQUOT)
# Entries read or zeroed in one call.
_BLOCK_ENTRIES = 4096


class Shape(NamedTuple):
    """Number of slots and entries of each file; entry 0 is never used."""

    slots: int
    entries: int

    @property
    def size_bytes(self) -> int:
        """Length of a file in bytes."""
        return self.entry_at(self.entries)

    def entry_at(self, number: int) -> int:
        """Return the first byte of an entry."""
        return HEADER_BYTES + self.slots * SLOT_BYTES + number * ENTRY_BYTES


class Header(NamedTuple):
    """Header of a file; times in ms since 1970, begins and ends inclusive.

    Attributes:
        used_slots: number of slots that point to an entry.
        next_entry: number that the next entry gets.
    """

    begin_ms: int
    end_ms: int
    begin_pos: int
    end_pos: int
    used_slots: int
    next_entry: int


class Search:
    """The criteria and results of a query.

    Attributes:
        hash: hash of the key.
        offsets: physical offsets found, newest first.
    """

    __slots__ = ("_begin_ms", "_end_ms", "_max_count", "hash", "offsets")

    def __init__(self, key_hash: int, max_count: int, begin_ms: int, end_ms: int) -> None:
        """Search up to `max_count` records stored between two times (ms, inclusive)."""
        self.hash = key_hash
        self.offsets: list[int] = []
        self._max_count = max_count
        self._begin_ms = begin_ms
        self._end_ms = end_ms

    @property
    def is_done(self) -> bool:
        """Whether `max_count` records are found."""
        return len(self.offsets) >= self._max_count

    def needs(self, begin_ms: int, end_ms: int) -> bool:
        """Return whether to search a file with these times."""
        return not self.is_done and begin_ms <= self._end_ms and end_ms >= self._begin_ms

    def add_match(self, key_hash: int, offset: int, at_ms: int) -> bool:
        """Add an entry if it matches; return whether to continue with older entries.

        Its record was stored within a second from `at_ms`, as entries have whole seconds.
        """
        if key_hash == self.hash and at_ms <= self._end_ms and at_ms + 999 >= self._begin_ms:
            self.offsets.append(offset)
        return not self.is_done and at_ms + 999 >= self._begin_ms


def follow_chain(
    search: Search,
    header: Header,
    slots: int,
    head: int,
    read: Callable[[int], bytes | bytearray],
    *,
    down_to: int = 0,
) -> int:
    """Search a chain from its newest entry down to entry `down_to`.

    Args:
        search: gets the matching entries.
        header: header of the file.
        slots: number of slots of the file.
        head: number of the chain's newest entry.
        read: returns the bytes of an entry.
        down_to: lowest number that `read` can return.

    Returns:
        The entry with which to continue, or 0 at the end of the chain or of the search.

    Raises:
        ValueError: this entry is not a valid part of the chain.
    """
    slot, number, newest = search.hash % slots, head, header.end_pos
    while number >= max(down_to, 1):
        key_hash, offset, seconds, before = ENTRY.unpack(read(number))
        if (
            not 0 <= before < number
            or key_hash < 0
            or key_hash % slots != slot
            or not header.begin_pos <= offset <= newest
            or seconds < 0
        ):
            raise ValueError(number)
        newest = offset
        if not search.add_match(key_hash, offset, header.begin_ms + seconds * 1000):
            return 0
        number = before
    return number


class IndexFile:
    """A file of the index. All methods may wait for the disk; call them in threads.

    Each call opens the file, so that it can be removed while another thread reads it.
    """

    __slots__ = ("_first_kept", "_freed", "disk", "path", "shape")

    def __init__(self, path: Path, disk: Disk, shape: Shape) -> None:
        """Use an existing file, or create it with `make`."""
        self.path = path
        self.disk = disk
        self.shape = shape
        # The number of the first entry that the log still needs, and of the first behind the hole.
        self._first_kept = self._freed = 1

    # --- reading ------------------------------------------------------------------------------

    def header(self) -> Header:
        """Read the header and check it against the first and the last entry.

        Raises:
            DamagedError: the file has another size, or its header is wrong.
        """
        with self._open("read") as fd:
            size = self.disk.size(fd)
            if size != self.shape.size_bytes:
                raise self._damaged(0, f"{size} bytes, not {self.shape.size_bytes}")
            header = self._read_header(fd)
            if header.next_entry > 1:
                first, last = (self._entry(fd, number) for number in (1, header.next_entry - 1))
                if first[1] != header.begin_pos or last[1] != header.end_pos:
                    raise self._damaged(0, "the header does not fit the entries")
        return header

    def _read_header(self, fd: int) -> Header:
        data = self.disk.pread(fd, HEADER_BYTES, 0)
        if len(data) != HEADER_BYTES:
            raise self._damaged(len(data), "the file ends here")
        header = Header._make(_HEADER.unpack(data))
        if header.next_entry == 0:  # a new file
            header = header._replace(next_entry=1)
        if (
            not 1 <= header.next_entry <= self.shape.entries
            or not 0 <= header.used_slots <= min(self.shape.slots, header.next_entry - 1)
            or not 0 <= header.begin_pos <= header.end_pos
        ):
            raise self._damaged(0, f"invalid {header}")
        return header

    def search(self, search: Search, header: Header, head: int | None = None) -> None:
        """Search this file.

        Args:
            search: the query; gets the matching records.
            header: header of this file.
            head: entry with which to begin; None: the one in the slot on disk.

        Raises:
            DamagedError: a chain is broken; `search` keeps the records found before.
        """
        with self._open("read") as fd:
            if head is None:
                at = HEADER_BYTES + search.hash % self.shape.slots * SLOT_BYTES
                (head,) = _SLOT.unpack(self._whole(fd, SLOT_BYTES, at))
                if not 0 <= head < header.next_entry:
                    raise self._damaged(at, f"the slot has {head}")
            try:
                follow_chain(
                    search, header, self.shape.slots, head, lambda n: self._entry_bytes(fd, n)
                )
            except ValueError as e:
                if (number := e.args[0]) >= self._first_kept:  # else the chain ends in the hole
                    raise self._damaged(self.shape.entry_at(number), f"entry {number}") from e

    def read_slots(self, block_bytes: int) -> Iterator[tuple[int, bytes]]:
        """Yield (first slot, bytes) for each block of slots that is not empty."""
        empty = bytes(block_bytes)
        with self._open("read") as fd:
            for at in range(0, self.shape.slots * SLOT_BYTES, block_bytes):
                size = min(block_bytes, self.shape.slots * SLOT_BYTES - at)
                data = self._whole(fd, size, HEADER_BYTES + at)
                if data != empty[:size]:
                    yield at // SLOT_BYTES, data

    def first_from(self, pos: int, header: Header) -> int:
        """Return the number of the first entry at physical offset `pos` or above."""
        with self._open("read") as fd:
            numbers = range(1, header.next_entry)
            return 1 + bisect_left(numbers, pos, key=lambda n: self._entry(fd, n)[1])

    def _entry(self, fd: int, number: int) -> tuple[int, int, int, int]:
        return ENTRY.unpack(self._entry_bytes(fd, number))

    def _entry_bytes(self, fd: int, number: int) -> bytes:
        return self._whole(fd, ENTRY_BYTES, self.shape.entry_at(number))

    def _whole(self, fd: int, size: int, at: int) -> bytes:
        data = self.disk.pread(fd, size, at)
        if len(data) != size:
            raise self._damaged(at + len(data), "the file ends here")
        return data

    # --- writing ------------------------------------------------------------------------------

    def make(self, previous: Header | None = None) -> None:
        """Create the file, sparse and empty, and fsync its directory.

        Until the first write, its header ends where the `previous` file ends. After a kill, a Java
        broker indexes the log from the end of the newest file, and would add older records twice.
        """
        with self._open("make", create=True) as fd:
            self.disk.truncate(fd, self.shape.size_bytes)
            if previous is not None:
                ms, pos = previous.end_ms, previous.end_pos
                self._pwrite(fd, _HEADER.pack(ms, ms, pos, pos, 0, 1), 0)
        self.disk.sync_folder(self.path.parent)

    def write(
        self, header: Header, first: int, entries: bytes, slots: Iterable[tuple[int, bytes]]
    ) -> None:
        """Write entries from number `first` on, the changed slots, and the header.

        Args:
            header: the new header.
            first: number of the first entry.
            entries: packed entries.
            slots: (first slot, bytes) of each changed part.

        Raises:
            DiskFullError: no room; repeat the whole call.
        """
        with self._open("write") as fd:
            self._pwrite(fd, entries, self.shape.entry_at(first))
            for slot, data in slots:
                self._pwrite(fd, data, HEADER_BYTES + slot * SLOT_BYTES)
            self._pwrite(fd, _HEADER.pack(*header), 0)

    def free_below(self, pos: int, header: Header, least_bytes: float) -> None:
        """Free the space of the entries below a physical offset, if that gains `least_bytes`.

        A file has room for 400 MB of entries, so it could fill a small disk before it is removed.
        """
        self._first_kept = first = min(self.first_from(pos, header), header.next_entry - 1)
        if (first - self._freed) * ENTRY_BYTES >= least_bytes:
            with self._open("write") as fd:
                self.disk.make_hole(fd, self.shape.entry_at(2), self.shape.entry_at(first))
            self._freed = first

    def cut(self, header: Header, count: int) -> Header:
        """Remove the entries from number `count` (at least 2) on; return the new header.

        This includes entries that the header does not count, because the process was killed before
        it wrote the header.

        Raises:
            DamagedError: the removed entries were not valid.
        """
        with self._open("write") as fd:
            end = self._written_end(fd, header.next_entry)
            heads, freed = self._heads_without(fd, count, end, header.next_entry)
            _, end_pos, seconds, _ = self._entry(fd, count - 1)
            if count != header.next_entry:
                end_ms = min(header.end_ms, header.begin_ms + seconds * 1000)
                used = header.used_slots - freed
                header = header._replace(
                    next_entry=count, end_pos=end_pos, end_ms=end_ms, used_slots=used
                )
            # The header comes first: after a kill, the next start removes the same entries again.
            self._pwrite(fd, _HEADER.pack(*header), 0)
            for slot, head in heads.items():
                self._pwrite(fd, _SLOT.pack(head), HEADER_BYTES + slot * SLOT_BYTES)
            # Zero from the end: after a kill the remaining entries begin at `count`, where
            # `_written_end` starts.
            for first in reversed(range(count, end, _BLOCK_ENTRIES)):
                size = min(_BLOCK_ENTRIES, end - first) * ENTRY_BYTES
                self._pwrite(fd, bytes(size), self.shape.entry_at(first))
        return header

    def _written_end(self, fd: int, count: int) -> int:
        """Return the number after the last written entry, whether the header counts it or not."""
        for first in range(count, self.shape.entries, _BLOCK_ENTRIES):
            for number, data in self._block(fd, first, self.shape.entries):
                if data == _NO_ENTRY:
                    return number
        return self.shape.entries

    def _heads_without(
        self, fd: int, count: int, end: int, counted: int
    ) -> tuple[dict[int, int], int]:
        """Find the slots to change for a cut.

        Returns:
            The new head of each slot, and the number of counted slots that become empty.
        """
        heads: dict[int, int] = {}
        freed = 0
        for first in range(count, end, _BLOCK_ENTRIES):
            for number, data in self._block(fd, first, end):
                key_hash, _, _, before = ENTRY.unpack(data)
                if not 0 <= before < number or key_hash < 0:
                    raise self._damaged(self.shape.entry_at(number), f"entry {number}")
                heads.setdefault(key_hash % self.shape.slots, before)
                freed += before == 0 and number < counted
        for slot, before in list(heads.items()):
            at = HEADER_BYTES + slot * SLOT_BYTES
            (head,) = _SLOT.unpack(self._whole(fd, SLOT_BYTES, at))
            if head < count:
                del heads[slot]  # the entry was written, but not the slot
            elif before >= count:
                raise self._damaged(at, f"the slot has {head}")
        return heads, freed

    def _block(self, fd: int, first: int, end: int) -> Iterator[tuple[int, bytes]]:
        size = min(_BLOCK_ENTRIES, end - first) * ENTRY_BYTES
        data = self._whole(fd, size, self.shape.entry_at(first))
        for at in range(0, size, ENTRY_BYTES):
            yield first + at // ENTRY_BYTES, data[at : at + ENTRY_BYTES]

    def sync(self) -> None:
        """Sync the content of the file."""
        with self._open("fdatasync") as fd:
            self.disk.fdatasync(fd)

    def _pwrite(self, fd: int, data: bytes, at: int) -> None:
        left = memoryview(data)
        while left:
            done = self.disk.pwrite(fd, left, at)
            left, at = left[done:], at + done

    # --- reading and writing ------------------------------------------------------------------

    @contextmanager
    def _open(self, what: str, *, create: bool = False) -> Iterator[int]:
        try:
            fd = self.disk.open(self.path, create=create)
            try:
                yield fd
            finally:
                self.disk.close(fd)
        except OSError as e:
            if e.errno in _NO_ROOM:
                raise DiskFullError(
                    f"{self.path}: no room left on the device; free some or move the store"
                ) from e
            raise StorageError(f"{self.path}: {what} failed: {e.strerror}") from e

    def _damaged(self, at: int, what: str) -> DamagedError:
        return DamagedError(self.path, at, what)
