"""Reads committed entries of this node's log for the archive, in a thread of its own."""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledgermq.base.errors import LedgerMQError, StorageError
from ledgermq.broker.log.record_head import HEAD_BYTES, store_time_ms
from ledgermq.compiled import IS_COMPILED
from ledgermq.dledger.rpc.codec import MAX_RECORD_BYTES
from ledgermq.dledger.server import LogServer
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry import Buffer
from ledgermq.dledger.store.entry_batch import EntryBatch
from ledgermq.dledger.store.ledger import Ledger

from .format import Encoded, Mark, Span, Tail, encode_tail
from .names import Name
from .piece_memory import PieceMemory
from .pieces import Piece, build_piece
from .sorting import sort_entries

# A piece or a tail takes no further append once it has this size.
PIECE_BYTES: Final = 16 << 20
TAIL_BYTES: Final = 4 << 20
# The thread releases the GIL after each chunk, that is, within about a millisecond.
_CHUNK_BYTES: Final = 512 << 10 if IS_COMPILED else 64 << 10


class LogMovedError(LedgerMQError):
    """The log's first files were removed during a read."""


class Place(NamedTuple):
    """An entry, its bounds in the log, and its store time in ms since 1970."""

    mark: Mark
    pos: int
    end_pos: int
    store_ms: int


@dataclass(slots=True)
class _Chunks:
    """Yields the same checked entries of one file each time; then `last` is the last of them."""

    ledger: Ledger
    first: int
    last: int
    max_bytes: int
    # Position and size of the chunks, once they are checked.
    checked: list[tuple[int, int]] = field(default_factory=list)

    def __iter__(self) -> Iterator[Buffer]:
        return self._read_again() if self.checked else self._read_and_check()

    def _read_and_check(self) -> Iterator[Buffer]:
        """Like `Ledger.read_entries` in a loop, without its copy and its reads of the index."""
        ledger, index, room = self.ledger, self.first, self.max_bytes
        spare = MAX_RECORD_BYTES  # for the rest of the last append
        pos, chain = ledger.header_of(index).pos, ledger.end_before(index)[1]
        while index <= self.last and room > 0:
            size = min(room, _CHUNK_BYTES)
            batch = EntryBatch(ledger.data.read(pos, size), allow_partial=True)
            count, chain = batch.count_valid(0, index, pos, size, chain)
            if count := min(count, self.last - index + 1):
                chunk = memoryview(batch.data)[: batch.end_of(count)]
            else:  # the entry is larger, written by Java, or damaged
                data, reached = ledger.read_entries(index, self.last, size)
                chunk, count = memoryview(data), reached - index + 1
                chain = ledger.end_before(reached + 1)[1]
            self.checked.append((pos, len(chunk)))
            index, pos, room = index + count, pos + len(chunk), room - len(chunk)
            yield chunk
            if room <= 0 and (rest := ledger.header_of(index - 1).channel):
                self.last, room = min(self.last, index - 1 + rest), spare
                spare = 0
        self.last = index - 1

    def _read_again(self) -> Iterator[bytes]:
        """Read the checked bytes from the page cache, without the cost of a second check."""
        for pos, size in self.checked:
            if len(chunk := self.ledger.data.read(pos, size)) != size:
                raise StorageError(f"{self.ledger.data.path_of(pos)} cannot be read at {pos}")
            yield chunk


class LocalLog:
    """Each method raises `LogMovedError`, or `StorageError` if the log is damaged."""

    def __init__(self, log_server: LogServer) -> None:
        self._ledger = log_server.ledger
        self._thread = log_server.host.threads(1, "archive")
        self._memory = PieceMemory()

    async def place(self, index: int) -> Place:
        """Describe one entry."""
        return await self._in_thread(index, lambda: self._place(index))

    async def first_foreign(self, names: list[Name]) -> Name | None:
        """Return the first object whose last entry differs from the log's entry of that index."""

        def is_foreign(name: Name) -> bool:
            return self._ledger.end_before(name.last_index + 1)[1] != name.chain

        first = min(name.last_index for name in names)
        return await self._in_thread(first, lambda: next(filter(is_foreign, names), None))

    async def tail(self, generation: str, first: int, last: int) -> tuple[Span, Encoded]:
        """Encode the entries from `first` on, up to `last`, the file's end or `TAIL_BYTES`."""
        chunks = self._chunks(first, last, TAIL_BYTES)

        def make() -> tuple[Span, Encoded]:
            entries = b"".join(chunks)
            span = self._span(chunks)
            return span, encode_tail(generation, Tail(span, entries))

        return await self._in_thread(first, make)

    async def piece(
        self, generation: str, previous: str, first: int, last: int, hours_of: Callable[[str], int]
    ) -> Piece:
        """Sort the entries from `first` on, up to `last`, the file's end or `PIECE_BYTES`."""
        return await self._piece(generation, previous, first, last, hours_of, self._memory)

    async def piece_again(
        self, generation: str, first: int, last: int, hours_of: Callable[[str], int]
    ) -> Piece:
        """Like `piece`, without a predecessor, and beside the upload of the next piece."""
        return await self._piece(generation, "", first, last, hours_of, PieceMemory())

    async def _piece(
        self,
        generation: str,
        previous: str,
        first: int,
        last: int,
        hours_of: Callable[[str], int],
        memory: PieceMemory,
    ) -> Piece:
        chunks = self._chunks(first, last, PIECE_BYTES)

        def make() -> Piece:
            contents = sort_entries(chunks, hours_of, memory)
            return build_piece(generation, previous, self._span(chunks), contents)

        return await self._in_thread(first, make)

    async def fills_piece(self, first: int, end_pos: int) -> bool:
        """Return whether the entries from `first` up to byte `end_pos` make a full piece."""
        pos, file_bytes = (await self.place(first)).pos, self._ledger.data.segment_bytes
        return end_pos - pos >= PIECE_BYTES or pos // file_bytes < end_pos // file_bytes

    def free_memory(self) -> None:
        """Free the memory that is kept for the next piece."""
        self._memory = PieceMemory()

    def close(self) -> None:
        """Wait for the running read."""
        self._thread.shutdown(wait=True)

    async def _in_thread[T](self, first: int, work: Callable[[], T]) -> T:
        """Run `work`, which reads entries from `first` on."""
        begin = self._ledger.begin
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)
        except StorageError as e:
            if first < begin.index or self._ledger.begin != begin:
                raise LogMovedError(f"old log files were removed meanwhile: {e}") from e
            raise

    def _place(self, index: int) -> Place:
        header = self._ledger.header_of(index)
        head = self._ledger.data.read(header.pos + entry.HEADER_BYTES, HEAD_BYTES)
        mark = Mark(index, header.term, header.chain_crc)
        return Place(mark, header.pos, header.pos + header.size, store_time_ms(head) or 0)

    def _mark_before(self, index: int) -> Mark:
        begin = self._ledger.begin
        if index == begin.index:
            return Mark(index - 1, begin.term, begin.chain)
        return self._place(index - 1).mark

    def _chunks(self, first: int, last: int, size: int) -> _Chunks:
        file_ends = [index - 1 for _, index in self._ledger.segment_begins() if index > first]
        return _Chunks(self._ledger, first, min([last, *file_ends]), size)

    def _span(self, chunks: _Chunks) -> Span:
        first, last = self._place(chunks.first), self._place(chunks.last)
        before = self._mark_before(chunks.first)
        return Span(before, last.mark, first.pos, last.end_pos, first.store_ms, last.store_ms)
