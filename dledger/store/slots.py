"""A small value in a file with two slots, each with a CRC and a sequence number.

A new value is written to one slot and synced; then the node may act on it. Then it is written to
the other slot too, without a sync. So:

- if a loss of power tears the first write, the other slot still has the previous value, and the
  node has not acted on the new one;
- if one slot is damaged later, the other one has the same value. Without the second write the file
  would return to an older value, and a node that forgot a vote could vote twice. A torn slot cannot
  be told from a damaged one, so refusing to vote because of one broken slot would cost a majority
  when the power of all nodes fails during an election;
- the next value goes to the slot that was not synced last, so the newest synced value is never
  overwritten first.

Writes are in place and allocate nothing, so a full disk cannot stop them. Slots are as far apart as
a disk's largest sector, so that they never share one.
"""

import logging
import struct
from pathlib import Path
from typing import Any

import msgpack

from ledgermq.base.checksum import crc32
from ledgermq.dledger.disk import Disk, OsDisk
from ledgermq.dledger.errors import CallerError, DamagedError, StorageError, storage_error

from .segments import translated_error

log = logging.getLogger(__name__)

_SLOT_BYTES = 4096
_HEAD = struct.Struct(">IIQI")  # crc of the rest, magic + version, sequence, payload length
_MAGIC = 0x4C4D51
_VERSION = 2


class SlotFile:
    """A file that keeps one value.

    Attributes:
        payload: the value; None if none was ever written.
        damage: neither slot is intact. Only a tolerant file opens then, without a value.
    """

    def __init__(self, path: Path, disk: Disk | None = None, *, tolerant: bool = False) -> None:
        """Open or create the file.

        Raises:
            DamagedError: neither slot is intact, and `tolerant` is not set.
            CallerError: a newer program wrote it.
            DiskFullError: no room to create it.
        """
        self.path = path
        self.payload: bytes | None = None
        self.damage: DamagedError | None = None
        self._disk: Disk = disk or OsDisk()
        self._sequence = 0
        # The slot that was synced last.
        self._synced = 0
        self._fd = -1
        try:
            self._fd = self._disk.open(path, create=True)
            # A read that meets a bad sector returns the bytes before it; only the next one fails.
            data = b""
            while part := self._disk.pread(self._fd, 2 * _SLOT_BYTES - len(data), len(data)):
                data += part
            self.damage = self._load(data)
            if self.damage is not None and not tolerant:
                raise self.damage
            if self.payload is None and len(data) < 2 * _SLOT_BYTES:
                self._disk.pwrite(self._fd, bytes(2 * _SLOT_BYTES - len(data)), len(data))
                self._disk.fdatasync(self._fd)
                self._disk.sync_folder(path.parent)
        except OSError as e:
            self.close()
            raise translated_error(e, path, "open") from e
        except BaseException:
            self.close()
            raise

    def _load(self, data: bytes) -> DamagedError | None:
        slots = [data[:_SLOT_BYTES], data[_SLOT_BYTES:]]
        found = [_decode(self.path, slot) for slot in slots]
        # Of two slots with the same sequence, prefer the one that was synced.
        intact = [(f[0], f[0] % 2 == at, at, f[1]) for at, f in enumerate(found) if f]
        if not intact:
            if any(data):
                return DamagedError(self.path, 0, "neither of its two slots is intact")
            return None
        self._sequence, _, self._synced, self.payload = max(intact)
        broken = [at for at in (0, 1) if found[at] is None and any(slots[at])]
        if broken:
            log.warning("%s: slot %d is broken; the other one is used", self.path, broken[0])
        # Write the value again: the last process may have been killed before the sync. Or the sync
        # failed, and the page cache holds bytes that are not on disk and will not be written.
        newest = slots[self._synced].ljust(_SLOT_BYTES, b"\0")
        self._put(self._synced, newest)
        if slots[1 - self._synced] != newest:
            # The second write was lost or is damaged: restore the second copy.
            self._put(1 - self._synced, newest)
        return None

    def _put(self, at: int, slot: bytes) -> None:
        """Write and sync a whole slot."""
        self._disk.pwrite(self._fd, slot, at * _SLOT_BYTES)
        self._disk.fdatasync(self._fd)

    def write(self, payload: bytes) -> None:
        """Replace the value; it is on disk when this returns.

        Raises:
            StorageError: the new value may not be on disk; the node must stop.
        """
        sequence = self._sequence + 1
        if sequence % 2 == self._synced:
            sequence += 1
        body = struct.pack(">IQI", _MAGIC << 8 | _VERSION, sequence, len(payload)) + payload
        slot = struct.pack(">I", crc32(body)) + body
        if len(slot) > _SLOT_BYTES:
            raise StorageError(f"{self.path}: {len(payload)} bytes do not fit a slot")
        first = sequence % 2
        try:
            self._disk.pwrite(self._fd, slot, first * _SLOT_BYTES)
            self._disk.fdatasync(self._fd)
            self._disk.pwrite(self._fd, slot, (1 - first) * _SLOT_BYTES)
        except OSError as e:
            raise storage_error(e, self.path, "write") from e
        self._sequence, self._synced, self.payload = sequence, first, payload

    def close(self) -> None:
        """Close the file."""
        if self._fd >= 0:
            self._disk.close(self._fd)
            self._fd = -1


def _decode(path: Path, slot: bytes) -> tuple[int, bytes] | None:
    if len(slot) < _HEAD.size:
        return None
    crc, magic, sequence, length = _HEAD.unpack_from(slot)
    end = _HEAD.size + length
    if magic >> 8 != _MAGIC or end > len(slot) or crc32(slot[4:end]) != crc:
        return None
    refuse_newer(path, magic & 0xFF, _VERSION)
    return sequence, slot[_HEAD.size : end]


def refuse_newer(path: Path, found: int, known: int) -> None:
    """Refuse a file of a newer format version.

    Raises:
        CallerError: `found` is above `known`.
    """
    if found > known:
        raise CallerError(
            f"{path} has format version {found}; this ledgermq reads up to {known}. Install the"
            " ledgermq that wrote it, or a newer one"
        )


def write_values(file: SlotFile, version: int, *values: object) -> None:
    """Write several values as one; see `SlotFile.write`."""
    file.write(msgpack.packb((version, *values)))


def read_values(file: SlotFile, version: int, count: int, *, unversioned: int = 0) -> list[Any]:
    """Return the values that `write_values` wrote, without their version.

    Args:
        file: a file with a payload.
        version: the newest format version that the caller knows.
        count: the number of values.
        unversioned: the number of values in an earlier format without a version; 0: there was none.

    Raises:
        CallerError: a newer program wrote it.
        StorageError: the payload has another format.
    """
    values = msgpack.unpackb(file.payload)
    if isinstance(values, list) and values:
        if unversioned and len(values) == unversioned:
            return values
        if isinstance(values[0], int):
            refuse_newer(file.path, values[0], version)
            if len(values) == count + 1:
                return values[1:]
    raise StorageError(f"{file.path}: written by another program: {values!r}")
