"""Reads committed entries of this node's log for the archive, in a thread of its own."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple, TypeVar

from ledgermq.broker.log.record_head import HEAD_BYTES, store_time_ms
from ledgermq.dledger.server import LogServer
from ledgermq.dledger.store import entry
from ledgermq.remoting.errors import LedgerMQError, StorageError

from .format import Encoded, Mark, Span, Tail, encode_tail
from .names import Name
from .pieces import Piece, build_piece

T = TypeVar("T")


class LogMovedError(LedgerMQError):
    """The log's first files were removed during a read."""


class Place(NamedTuple):
    """An entry, its position in the log, and its store time in ms since 1970."""

    mark: Mark
    pos: int
    store_ms: int


class LocalLog:
    """Each method raises `LogMovedError`, or `StorageError` if the log is damaged."""

    def __init__(self, log_server: LogServer) -> None:
        self._ledger = log_server.ledger
        self._thread = log_server.host.threads(1, "archive")

    async def place(self, index: int) -> Place:
        """Describe one entry."""
        return await self._in_thread(index, lambda: self._place(index))

    async def first_foreign(self, names: list[Name]) -> Name | None:
        """Return the first object whose last entry differs from the log's entry of that index."""

        def is_foreign(name: Name) -> bool:
            return self._ledger.end_before(name.last_index + 1)[1] != name.chain

        first = min(name.last_index for name in names)
        return await self._in_thread(first, lambda: next(filter(is_foreign, names), None))

    async def tail(self, generation: str, first: int, last: int, size: int) -> tuple[Span, Encoded]:
        """Encode entries from `first` up to `last`: at least one, and else at most `size` bytes."""

        def make() -> tuple[Span, Encoded]:
            tail = self._read(first, last, size)
            return tail.span, encode_tail(generation, tail)

        return await self._in_thread(first, make)

    async def piece(
        self,
        generation: str,
        previous: str,
        bounds: tuple[int, int, int],
        hours_of: Callable[[str], int],
    ) -> Piece:
        """Build a piece; `bounds` are `first`, `last` and `size` as for `tail`."""

        def make() -> Piece:
            span, entries = self._read(*bounds)
            return build_piece(generation, previous, span, bytes(entries), hours_of)

        return await self._in_thread(bounds[0], make)

    def close(self) -> None:
        """Wait for the running read."""
        self._thread.shutdown(wait=True)

    async def _in_thread(self, first: int, work: Callable[[], T]) -> T:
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
        return Place(mark, header.pos, store_time_ms(head) or 0)

    def _mark_before(self, index: int) -> Mark:
        begin = self._ledger.begin
        if index == begin.index:
            return Mark(index - 1, begin.term, begin.chain)
        return self._place(index - 1).mark

    def _read(self, first: int, last: int, size: int) -> Tail:
        before, start = self._mark_before(first), self._place(first)
        size = min(size, self._ledger.end_before(last + 1)[0] - start.pos)
        entries, reached = self._ledger.read_entries(first, last, size)
        end = self._place(reached)
        end_pos = start.pos + len(entries)
        return Tail(
            Span(before, end.mark, start.pos, end_pos, start.store_ms, end.store_ms), entries
        )
