"""Where each entry is stored: 32-byte units in `index/`, which can be rebuilt from the data.

Unit, big-endian: magic i32, pos i64, size i32, index i64, term i64, at byte index * 32.
Source: DLedger 0.3.1.2, DLedgerEntryCoder.encodeIndex.
"""

import logging
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from ledgermq.dledger.disk import Disk, OsDisk
from ledgermq.dledger.errors import CallerError, DamagedError, StorageError

from .entry import MAGIC, EntryHeader
from .segments import Segments

log = logging.getLogger(__name__)

UNIT_BYTES = 32
UNITS_PER_SEGMENT = 5_242_880
UNIT = struct.Struct(">iqiqq")
# Units are buffered, so that an append costs one system call, not two.
_BUFFER_BYTES = 64 << 10


class IndexFailedError(StorageError):
    """The entry index cannot be written. It can be rebuilt in new files."""


class IndexUnit(NamedTuple):
    """Where an entry is stored; `size` includes its header, in bytes."""

    pos: int
    size: int
    log_index: int
    term: int


class EntryIndex:
    """The units of all entries; those since the last flush are in memory."""

    def __init__(self, folder: Path, disk: Disk | None = None, size: int | None = None) -> None:
        """Open the files. If they do not fit this size, remove them: they can be rebuilt."""
        disk = disk or OsDisk()
        size = size or UNIT_BYTES * UNITS_PER_SEGMENT
        try:
            self.segments = Segments(folder, size, repair_size=True, disk=disk)
        except CallerError:
            log.warning("%s is rebuilt, because its files do not have %d bytes", folder, size)
            disk.remove_folder(folder)
            self.segments = Segments(folder, size, repair_size=True, disk=disk)
        # First index that is only in memory, and the units from there on. Both are replaced
        # together, because `get` may run in a thread.
        self._tail: tuple[int, bytearray] = (0, bytearray())

    def start_at(self, index: int) -> None:
        """Expect the unit of `index` next; the units before it are in the files."""
        self._tail = (index, bytearray())

    def extend(self, units: bytes) -> None:
        """Add the units of the next entries, as `EntryBatch.units` returns them."""
        self._tail[1].extend(units)

    def needs_flush(self) -> bool:
        """Whether enough is buffered for a write."""
        return len(self._tail[1]) >= _BUFFER_BYTES

    def flush(self, stop: int | None = None) -> None:
        """Write the buffered units, only those before `stop` if given. Does not sync."""
        flushed, buffer = self._tail
        size = len(buffer) if stop is None else max(stop - flushed, 0) * UNIT_BYTES
        data = memoryview(bytes(buffer[:size]))
        pos = flushed * UNIT_BYTES
        while data:
            room = self.segments.segment_bytes - pos % self.segments.segment_bytes
            try:
                self.segments.write(pos, data[:room])
            except StorageError as e:
                raise IndexFailedError(str(e)) from e
            pos += min(room, len(data))
            data = data[room:]
        self._tail = (pos // UNIT_BYTES, buffer[size:])

    def truncate(self, index: int, end: int) -> None:
        """Remove the units from `index` up to `end` (exclusive)."""
        flushed, buffer = self._tail
        if index >= flushed:
            self._tail = (flushed, buffer[: (index - flushed) * UNIT_BYTES])
            return
        self._tail = (index, bytearray())
        self.segments.zero(index * UNIT_BYTES, min(end, flushed) * UNIT_BYTES)

    def clear_after(self, index: int) -> None:
        """Remove all bytes from `index` on from the files; no unit there may be buffered."""
        pos, size = index * UNIT_BYTES, self.segments.segment_bytes
        self.segments.drop_from(pos - pos % size + size)
        self.segments.clear_after(pos)

    def drop_below(self, index: int) -> None:
        """Remove the files that hold only units below `index`."""
        pos = index * UNIT_BYTES
        self.segments.drop_below(pos - pos % self.segments.segment_bytes)

    def get(self, index: int) -> IndexUnit | None:
        """Return the unit of `index`, or None if it is missing or invalid. May read the disk."""
        flushed, buffer = self._tail
        at = (index - flushed) * UNIT_BYTES
        return (
            _decode(bytes(buffer[at : at + UNIT_BYTES]), index) if at >= 0 else self.stored(index)
        )

    def stored(self, index: int) -> IndexUnit | None:
        """Return the unit of `index` that the files have, even behind the end of the log."""
        return _decode(self._read(index, 1), index)

    def check(self, headers: Sequence[EntryHeader]) -> None:
        """Compare the units of consecutive entries with the entries' headers.

        Raises:
            DamagedError: a unit differs; the next start rebuilds the index.
        """
        at = 0
        while at < len(headers):
            units = self._units(headers[at].log_index, len(headers) - at)
            for header, unit in zip(headers[at:], UNIT.iter_unpack(units), strict=False):
                if unit != (MAGIC, header.pos, header.size, header.log_index, header.term):
                    raise self.damage(header.log_index)
                at += 1
            if not units:
                raise self.damage(headers[at].log_index)

    def _units(self, first: int, count: int) -> bytes:
        """Return up to `count` units from `first` on: as many as one file or the buffer holds."""
        flushed, buffer = self._tail
        if first >= flushed:
            begin = (first - flushed) * UNIT_BYTES
            return bytes(buffer[begin : begin + count * UNIT_BYTES])
        data = self._read(first, min(count, flushed - first))
        return data[: len(data) - len(data) % UNIT_BYTES]

    def _read(self, first: int, count: int) -> bytes:
        """Return units from the files; none if the disk fails, because they can be rebuilt."""
        try:
            return self.segments.read(first * UNIT_BYTES, count * UNIT_BYTES)
        except StorageError as e:
            log.error("%s", e)
            return b""

    def damage(self, index: int) -> DamagedError:
        """Return the error for a wrong unit of entry `index`."""
        place = index * UNIT_BYTES
        return DamagedError(
            self.segments.path_of(place),
            place % self.segments.segment_bytes,
            f"no unit of entry {index}. Restart the node: the entry index is rebuilt from the data",
        )

    def close(self) -> None:
        """Close the files. The next start rebuilds units that were not flushed."""
        self.segments.close()


def _decode(data: bytes, index: int) -> IndexUnit | None:
    if len(data) < UNIT_BYTES:
        return None
    magic, pos, size, found, term = UNIT.unpack(data)
    return IndexUnit(pos, size, index, term) if (magic, found) == (MAGIC, index) else None
