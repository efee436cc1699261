"""The catalog of the parcels in this node's log, and the reads of their records.

Each node derives its catalog from the parcels' directories, so there is no further replicated
state. A queue's carried messages lead up to its first local one without a hole: a piece below a
hole has only read messages, and is hidden.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from ledgermq.base import budget
from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.broker.log.history import ArchiveReadError
from ledgermq.broker.log.reader import Dispatched, RecordSource
from ledgermq.broker.log.stored_message import MAX_BODY_AT, body_span
from ledgermq.broker.queues.consume_queue import ConsumeQueue, Unit
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.remoting.names import PARCEL_TOPIC

from .format import (
    HEAD_BYTES,
    DamagedParcelError,
    Directory,
    Table,
    decode_directory,
    decode_table,
    directory_bytes,
)
from .pieces import Parcel, Piece, insert, reach, within

PARCEL_QUEUE = PARCEL_TOPIC, 0
# Tables of runs that stay decoded, for the consumers that read them in several pulls.
_CACHED_UNITS = 100_000


class LogView(NamedTuple):
    """What the catalog needs to know of a kind of log.

    Attributes:
        begin_pos: returns the first position of the log.
        decided: returns a number that changes before any queue loses its first messages.
        created: returns the point at which a topic was created. A parcel with a lower stamp has the
            messages of a deleted topic of that name.
        stamp: returns that point for the record at a position.
    """

    begin_pos: Callable[[], int]
    decided: Callable[[], int]
    created: Callable[[str], int]
    stamp: Callable[[int], Awaitable[int]]


class _Queue:
    """The pieces of a queue, as far as they were valid at `checked`."""

    __slots__ = "checked", "pieces", "reached"

    def __init__(self) -> None:
        self.pieces: list[Piece] = []
        self.checked = 0, 0
        # The last argument of `reach`, and its result.
        self.reached = -1, -1


class Catalog:
    """The carried messages of all queues; await `scan` before a series of questions."""

    # Whether lost messages may have left holes; only in a log that no other node repairs.
    has_damage = False

    def __init__(self, source: RecordSource, dispatched: Dispatched, view: LogView) -> None:
        self.source = source
        self._dispatched = dispatched
        self._view = view
        self._queues: dict[QueueKey, _Queue] = {}
        # The queue of the parcels, and the offset of the first one that the catalog lacks.
        self._own: ConsumeQueue | None = None
        self._next = 0
        # The results of `decided` and `begin_pos` at the last complete scan.
        self._scanned = self._swept = -1
        # `Directory.before_pos` and the size of the newest parcels, by their queue offsets.
        self._recent: dict[int, tuple[int, int]] = {}
        self._tables: dict[int, Table] = {}
        self._cached_units = 0
        self._lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    # --- following the log --------------------------------------------------------------------

    def _follow(self) -> ConsumeQueue | None:
        """Return the queue of the parcels; start from scratch if a snapshot has replaced it."""
        own = self._dispatched.queues.by_key.get(PARCEL_QUEUE)
        if own is not self._own:
            self._own, self._queues, self._tables = own, {}, {}
            self._next, self._scanned, self._cached_units = 0, -1, 0
        return own

    @property
    def is_used(self) -> bool:
        """Whether the log has ever had a parcel."""
        return PARCEL_QUEUE in self._dispatched.queues.by_key

    def is_current(self) -> bool:
        """Whether the catalog has the parcels of all removed files; it starts to read new ones."""
        own = self._follow()
        if own is None or self._next >= own.max_offset:
            return True
        if self._task is None or self._task.done():
            self._task = start_task(self._scan_quietly())
        return self._scanned == self._view.decided()

    async def _scan_quietly(self) -> None:
        with suppress(LedgerMQError):  # the next read reports it
            await self.scan()

    async def close(self) -> None:
        """Stop reading directories."""
        await cancel_all(self._task)

    async def scan(self) -> None:
        """Read the directories of all new parcels.

        Raises:
            PeerError: they cannot be read now.
            StorageError: the disk has failed, or a newer release has written one.
        """
        async with self._lock:
            if self._swept != (begin_pos := self._view.begin_pos()):
                for key in list(self._queues):
                    self.pieces(key)
                    await budget.pause()
                self._swept = begin_pos
            while (own := self._follow()) is not None and self._next < own.max_offset:
                if not self._dispatched.serving:
                    raise ArchiveReadError("the queues are being rebuilt; try again")
                offset = max(self._next, own.min_offset)
                for unit in await own.read_later(offset, 1):
                    await self._add(own, offset, unit)
                if own is self._follow():
                    self._next = min(offset + 1, own.max_offset)
                await budget.pause()
            self._scanned = self._view.decided()

    async def _add(self, own: ConsumeQueue, offset: int, unit: Unit) -> None:
        read, pos = self.source.read_at, unit.physical_offset
        parcel = Parcel(offset, pos, unit.size, 0)
        try:
            parcel = parcel._replace(stamp=await self._view.stamp(pos))
            body_pos = pos + body_span(await read(pos, min(unit.size, MAX_BODY_AT)))[0]
            size = min(directory_bytes(await read(body_pos, HEAD_BYTES)), unit.size)
            directory = decode_directory(await read(body_pos, size))
        except (DamagedParcelError, struct.error) as e:
            if pos < self._view.begin_pos() or own is not self._follow():
                return
            body_pos, directory = 0, await self._without_directory(parcel, e)
        if own is not self._follow():
            return
        self._recent[offset] = directory.before_pos, unit.size
        for run, at in directory.runs:
            key, stop = (run.topic, run.queue_id), run.first + run.number
            if parcel.stamp >= self._view.created(run.topic):
                self.pieces(key)
                queue = self._queues.setdefault(key, _Queue())
                insert(queue.pieces, Piece(run.first, stop, run, body_pos + at, parcel))
                queue.reached = -1, -1

    async def _without_directory(self, parcel: Parcel, cause: Exception) -> Directory:
        """Return what is left of a parcel, with the positions of its runs in the log, or raise."""
        raise await self._damaged(parcel, cause) from cause

    # --- questions ----------------------------------------------------------------------------

    def in_transit(self, begin_pos: int) -> int:
        """Return the bytes of the parcels whose originals are in a log that begins there."""
        recent, kept_pos = self._recent, min(begin_pos, self._view.begin_pos())
        while recent and recent[first := next(iter(recent))][0] < kept_pos:
            del recent[first]
        return sum(size for before_pos, size in recent.values() if before_pos > begin_pos)

    @contextmanager
    def expecting(self, offset: int, before_pos: int, size: int) -> Iterator[None]:
        """A context for the append of the parcel at this offset, which is in transit at once."""
        self._recent[offset] = before_pos, size
        try:
            yield
        except BaseException:
            if offset >= self._next:
                self._recent.pop(offset, None)
            raise

    def queues(self) -> list[QueueKey]:
        """Return the queues that may have carried messages."""
        return list(self._queues)

    def pieces(self, key: QueueKey) -> Sequence[Piece]:
        """Return all pieces of a queue in the order of their offsets, also hidden ones."""
        if (queue := self._queues.get(key)) is None:
            return ()
        begin_pos, created = now = self._view.begin_pos(), self._view.created(key[0])
        if queue.checked != now:
            pieces = (p for p in queue.pieces if p.pos >= begin_pos and p.parcel.stamp >= created)
            queue.pieces, queue.checked, queue.reached = list(pieces), now, (-1, -1)
            if not queue.pieces:
                del self._queues[key]
        return queue.pieces

    def first_offset(self, key: QueueKey, local_first: int, *, has_holes: bool) -> int:
        """Return the first offset of a queue in a parcel or in the log.

        With `has_holes`, an archive may have the messages between two pieces.
        """
        if not (pieces := self.pieces(key)):
            return local_first
        queue, expired = self._queues[key], self._dispatched.metadata.expiry.first_offset(*key)
        if has_holes or self.has_damage:
            return next((p.start for p in within(pieces, expired, local_first)), local_first)
        if queue.reached[0] != local_first:
            queue.reached = local_first, reach(pieces, local_first)
        return min(max(queue.reached[1], expired), local_first)

    # --- reading ------------------------------------------------------------------------------

    async def table(self, piece: Piece) -> Table:
        """Return the table of a piece's run.

        Raises:
            PeerError: its parcel is damaged, or has just been removed.
        """
        if (table := self._tables.get(piece.pos)) is not None:
            return table
        own, data = self._own, await self.source.read_at(piece.pos, piece.run.table_bytes)
        try:
            table = decode_table(piece.run, data)
        except DamagedParcelError as e:
            raise await self._damaged(piece.parcel, e) from e
        if own is self._own and piece.pos not in self._tables:
            self._tables[piece.pos] = table
            self._cached_units += piece.run.number
        while self._cached_units > _CACHED_UNITS:
            self._cached_units -= len(self._tables.pop(next(iter(self._tables))).units)
        return table

    async def records(self, piece: Piece, offsets: Sequence[int]) -> list[bytes]:
        """Return the records at some rising offsets of a piece; raises as `table` does."""
        table, indexes = await self.table(piece), [n - piece.run.first for n in offsets]
        start, end = table.starts[indexes[0]], table.starts[indexes[-1] + 1]
        data = await self.source.read_at(piece.pos + start, end - start)
        try:
            return table.records(data, indexes)
        except DamagedParcelError as e:
            raise await self._damaged(piece.parcel, e) from e

    async def _damaged(self, parcel: Parcel, cause: Exception) -> PeerError:
        """Let the log examine a parcel's record; a node of a group then stops, and is repaired."""
        if parcel.pos < self._view.begin_pos():
            return ArchiveReadError("the messages have just been moved; try again")
        unit, check = Unit(parcel.pos, parcel.size, 0), self.source.check(*PARCEL_QUEUE)
        try:
            if not await self.source.verify_unit(unit, parcel.offset, check):
                self._dispatched.give_up_queues(f"no parcel is at byte {parcel.pos} of the log")
        except PeerError as e:
            return e
        return ArchiveReadError(f"the parcel at byte {parcel.pos} of the log is damaged: {cause}")
