"""The file `checkpoint`: upstream's fields, and ledgermq's own mark in the free part after them.

Upstream's part, int64 each: store times (ms since 1970) of the last message that was flushed to the
commitlog, to the queues and to the index, then two offsets of 5.x. The mark, from byte 64 on, has
the positions up to which log and queues are on disk. It repeats the three times: if they differ
from upstream's part, a Java broker has run since, and the mark is ignored.

Everything is in one sector, which a disk writes whole. Source:
docs/internals/upstream/message-format.md §7.
"""

import logging
import struct
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from threading import Lock

from ledgermq.base.checksum import crc32
from ledgermq.dledger.disk import Disk, OsDisk, ensure_folder
from ledgermq.dledger.store.segments import translated_error

log = logging.getLogger(__name__)

_FILE_BYTES = 4096
_UPSTREAM = struct.Struct(">5q")
_MARK_AT = 64
# After the CRC: magic + version; flushed, dispatched; the three times; size of the log's files.
_BODY = struct.Struct(">I2q3qq")
_CRC_BYTES = 4
_MAGIC = 0x4C4D51
_VERSION = 1
_USED_BYTES = _MARK_AT + _CRC_BYTES + _BODY.size


@dataclass(frozen=True, slots=True)
class StoreTimes:
    """Store times (ms since 1970) of the last messages that are on disk; 0: none is.

    Attributes:
        physic_ms: in the commitlog.
        logics_ms: in the consume queues, and in the index files that upstream keeps after a kill.
        index_ms: in the key index.
    """

    physic_ms: int = 0
    logics_ms: int = 0
    index_ms: int = 0


@dataclass(frozen=True, slots=True)
class Mark:
    """Positions in the log.

    Attributes:
        flushed_pos: the log is on disk up to here.
        dispatched_pos: consume queues and index are on disk for the log up to here.
    """

    flushed_pos: int
    dispatched_pos: int


class Checkpoint:
    """The checkpoint of a store.

    Attributes:
        path: the file.
        times: zeros without a readable file.
        mark: None without a valid one.
        segment_bytes: file size of the log that the mark belongs to; 0: not known.
    """

    def __init__(self, path: Path, disk: Disk | None = None) -> None:
        """Read the file. An unreadable one is ignored: the log can be recovered without it."""
        self.path = path
        self._disk: Disk = disk or OsDisk()
        self.times = StoreTimes()
        self.mark: Mark | None = None
        self.segment_bytes = 0
        # Fields of 5.x: flushed and confirmed offset of its master.
        self._offsets = (0, 0)
        self._fd = -1
        # Position of the last `advance`. The lock is for it, the mark, and writes of the file.
        self._advanced_pos = -1
        self._lock = Lock()
        try:
            self._load()
        except FileNotFoundError:
            log.info("%s does not exist; it will be created", path)
        except OSError as e:
            log.warning("%s cannot be read, so recovery ignores it: %s", path, e.strerror)

    def _load(self) -> None:
        fd = self._disk.open(self.path)
        try:
            data = self._disk.pread(fd, _FILE_BYTES, 0)
        finally:
            self._disk.close(fd)
        if len(data) < _UPSTREAM.size:
            log.warning(
                "%s: %d bytes are too few for a checkpoint; recovery ignores it",
                self.path,
                len(data),
            )
            return
        *times, flushed, confirmed = _UPSTREAM.unpack_from(data)
        if min(times) < 0:
            log.warning("%s: it has negative times; recovery ignores it", self.path)
            return
        self.times, self._offsets = StoreTimes(*times), (flushed, confirmed)
        self._load_mark(data)

    def _load_mark(self, data: bytes) -> None:
        """Read the mark if it is undamaged, of a known version, and has upstream's times."""
        body = data[_MARK_AT + _CRC_BYTES : _USED_BYTES]
        crc = int.from_bytes(data[_MARK_AT : _MARK_AT + _CRC_BYTES])
        if len(body) < _BODY.size or crc32(body) != crc:
            return
        magic, flushed, dispatched, *times, segment_bytes = _BODY.unpack(body)
        if magic != _MAGIC << 8 | _VERSION or StoreTimes(*times) != self.times:
            return
        if min(flushed, dispatched) >= 0:
            self.mark, self.segment_bytes = Mark(flushed, dispatched), segment_bytes

    def save(self, times: StoreTimes, mark: Mark) -> None:
        """Replace times and mark, and sync the file. May run in a thread.

        The log and queues that they describe must be synced before.

        Raises:
            DiskFullError: no room to make the file.
            StorageError: the disk failed; stop the node.
        """
        before = self.times, self.mark
        try:
            if self._fd < 0:
                self._make()
            with self._lock:
                flushed_pos = max(mark.flushed_pos, self._advanced_pos)
                self._write(times, Mark(flushed_pos, mark.dispatched_pos))
            self._disk.fdatasync(self._fd)
        except OSError as e:
            self.times, self.mark = before
            raise translated_error(e, self.path) from e

    def advance(self, flushed_pos: int) -> None:
        """Raise the flushed position of a saved mark, without an fsync. May run in a thread.

        The log must be flushed up to there first. A kill keeps the new position, so the next start
        knows which records must be there; a loss of power may bring back an older one.
        """
        with self._lock, suppress(OSError):  # the older mark is right, too
            if self.mark is not None and self._fd >= 0 and flushed_pos > self.mark.flushed_pos:
                self._write(self.times, Mark(flushed_pos, self.mark.dispatched_pos))
                self._advanced_pos = flushed_pos

    def _write(self, times: StoreTimes, mark: Mark) -> None:
        upstream = _UPSTREAM.pack(*astuple(times), *self._offsets)
        body = _BODY.pack(
            _MAGIC << 8 | _VERSION, *astuple(mark), *astuple(times), self.segment_bytes
        )
        data = upstream.ljust(_MARK_AT, b"\0") + crc32(body).to_bytes(_CRC_BYTES) + body
        self._disk.pwrite(self._fd, data, 0)
        self.times, self.mark = times, mark

    def _make(self) -> None:
        ensure_folder(self._disk, self.path.parent)
        fd = self._disk.open(self.path, create=True)
        try:
            if self._disk.size(fd) != _FILE_BYTES:
                self._disk.truncate(fd, _FILE_BYTES)
            self._disk.sync_folder(self.path.parent)
        except BaseException:
            self._disk.close(fd)
            raise
        self._fd = fd

    def close(self) -> None:
        """Close the file."""
        if self._fd >= 0:
            self._disk.close(self._fd)
            self._fd = -1
