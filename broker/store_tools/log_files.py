"""Reads the log files of a group's node, of ledgermq or Java, without opening them as a log.

Layout: docs/internals/upstream/message-format.md §9.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import BinaryIO

from ledgermq.base.errors import PeerError
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry_batch import EntryBatch

_READ_BYTES = 4 << 20
# A record has at most 16 MiB.
_LONGEST_ENTRY_BYTES = 17 << 20
# Magic numbers of DLedger 0.4, whose entry headers differ. No release of RocketMQ uses it.
_LATER_MAGICS = (2, 3)


@dataclass(frozen=True, slots=True, order=True)
class LogEnd:
    """The last entry of a log, in the order in which Raft compares logs."""

    term: int
    index: int


@dataclass(frozen=True)
class LogFiles:
    """The files in one folder."""

    folder: Path

    @cached_property
    def files(self) -> list[Path]:
        """The files that have entries, in their order.

        Raises:
            CallerError: there is none.
        """
        found = sorted(path for path in self.folder.glob("*") if path.name.isdigit())
        while found and next(self.batches(found[-1]), None) is None:
            found.pop()
        if not found:
            raise CallerError(f"{self.folder} has no messages")
        return found

    @cached_property
    def end(self) -> LogEnd:
        """The last entry."""
        *_, batch = self.batches(self.files[-1])
        _, last = batch[len(batch) - 1]
        return LogEnd(last.term, last.log_index)

    @property
    def first(self) -> entry.EntryHeader:
        """The first entry."""
        return next(self.batches(self.files[0]))[0][1]

    def header_of(self, record_pos: int) -> entry.EntryHeader:
        """Return the header of the entry whose record is at this position of the log.

        Raises:
            CallerError: there is none.
        """
        pos = record_pos - entry.HEADER_BYTES
        path = max((file for file in self.files if int(file.name) <= pos), default=self.files[0])
        with path.open("rb") as file:
            file.seek(max(pos - int(path.name), 0))
            try:
                return entry.decode(file.read(entry.HEADER_BYTES))
            except PeerError as e:
                raise CallerError(f"{path} has no message at {record_pos}: {e.remark}") from e

    def batches(self, path: Path) -> Iterator[EntryBatch]:
        """Yield the entries of a file, up to its blank end, a torn entry, or one of an older log.

        Raises:
            CallerError: the file has an unsupported format.
        """
        pos, end = int(path.name), None
        with path.open("rb", buffering=0) as file:
            while True:
                batch = _read_batch(file, pos - int(path.name))
                count = _count_consecutive(batch, pos, end)
                if not count:
                    return
                if count < len(batch):
                    batch = EntryBatch(batch.data[: batch.end_of(count)])
                yield batch
                at, last = batch[count - 1]
                pos, end = pos + at + last.size, LogEnd(last.term, last.log_index)


def _read_batch(file: BinaryIO, at: int) -> EntryBatch:
    batch = EntryBatch(b"")
    for size in (_READ_BYTES, _LONGEST_ENTRY_BYTES):
        if not len(batch):
            file.seek(at)
            batch = EntryBatch(file.read(size), allow_partial=True)
    if int.from_bytes(batch.data[:4]) in _LATER_MAGICS:
        raise CallerError(
            f"{file.name} is a log of DLedger 0.4, which no release of RocketMQ writes, and"
            " ledgermq cannot read"
        )
    return batch


def _count_consecutive(batch: EntryBatch, pos: int, before: LogEnd | None) -> int:
    """Count the entries that continue the log from byte `pos` on.

    Entries that were truncated from a Java log stay in the file, after the newer entries.
    """
    if not len(batch):
        return 0
    _, first = batch[0]
    at, last = batch[len(batch) - 1]
    index, term = (before.index + 1, before.term) if before else (first.log_index, first.term)
    terms = [term, *(term for term, _ in batch.runs())]
    if batch.gap(index) < 0 and terms == sorted(terms) and (first.pos, last.pos) == (pos, pos + at):
        return len(batch)
    for n, (at, header) in enumerate(batch):
        if (header.log_index, header.pos) != (index + n, pos + at) or header.term < term:
            return n
        term = header.term
    return len(batch)
