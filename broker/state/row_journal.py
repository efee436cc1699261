"""A journal of the changes that a large table's file does not contain yet.

Rewriting a file takes longer with each row that it has. So a change is appended here, and the file
follows some seconds later. Each line is the CRC and the JSON of a `Change`.
"""

import asyncio
import logging
from collections.abc import Iterator
from concurrent.futures import Executor
from pathlib import Path

import msgspec

from ledgermq.base.checksum import crc32
from ledgermq.base.single_flight import SingleFlight
from ledgermq.dledger.disk import Disk, read_file
from ledgermq.dledger.store.segments import translated_errors
from ledgermq.remoting.bodies.registration import DataVersion

log = logging.getLogger(__name__)


class Change(msgspec.Struct):
    """One change.

    Attributes:
        version: the version of the table with this change.
        row: the settings of a topic or of a group, or some consumer offsets.
    """

    version: DataVersion
    row: msgspec.Raw


class RowJournal:
    """The file of these rows; its folder exists."""

    def __init__(self, path: Path, disk: Disk, threads: Executor | None) -> None:
        """Write nothing yet; see `TableFile` for the arguments."""
        self.path = path
        self._disk = disk
        self._threads = threads
        self._appends = SingleFlight(self._append)
        self._waiting: list[bytes] = []
        # End of the file; 0: the next append replaces it.
        self._end = 0
        # Number of changes of the table with the newest row.
        self._newest = 0

    def read(self, version: DataVersion) -> Iterator[Change]:
        """Yield the rows that a table of this version lacks, in order.

        A table with another timestamp was written after another start, or by another program; it
        contains these rows or supersedes them.

        Raises:
            OSError: the file cannot be read.
        """
        lines = (read_file(self._disk, self.path) or b"").splitlines()
        for number, line in enumerate(lines, 1):
            checksum, _, data = line.partition(b" ")
            if checksum != _checksum(data):
                # A last line whose write was cut off was not acknowledged.
                if number < len(lines):
                    log.error(
                        "%s:%d is damaged: one change of a topic, a group or its offsets is lost."
                        " Check them, and this disk",
                        self.path,
                        number,
                    )
                continue
            change = msgspec.json.decode(data, type=Change)
            is_of_this_table = change.version.timestamp == version.timestamp
            if is_of_this_table and change.version.counter > version.counter:
                yield change

    async def add(self, version: DataVersion, row: object) -> None:
        """Append a row; it is on disk when this returns.

        Raises:
            DiskFullError: the disk is full.
            StorageError: the disk failed.
        """
        data = msgspec.json.encode(Change(version, msgspec.Raw(msgspec.json.encode(row))))
        self._waiting.append(_checksum(data) + b" " + data + b"\n")
        self._newest = version.counter
        await self._appends.run()

    def table_saved(self, counter: int) -> None:
        """Start a new file if the saved table has all rows; `counter`: its number of changes."""
        if counter >= self._newest and self._appends.is_idle:
            self._end = 0

    async def _append(self) -> None:
        lines, self._waiting = b"".join(self._waiting), []
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(self._threads, self._write, lines, self._end)
        self._end += len(lines)

    def _write(self, lines: bytes, at: int) -> None:
        with translated_errors(self.path, "write"):
            if at == 0:
                self._disk.remove(self.path)
            fd = self._disk.open(self.path, create=True)
            try:
                done = 0
                while done < len(lines):
                    done += self._disk.pwrite(fd, memoryview(lines)[done:], at + done)
                self._disk.fdatasync(fd)
            finally:
                self._disk.close(fd)
            if at == 0:
                self._disk.sync_folder(self.path.parent)


def _checksum(data: bytes) -> bytes:
    return b"%08x" % crc32(data)
