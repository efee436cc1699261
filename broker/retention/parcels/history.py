"""Serves the carried messages at their queue offsets, and leaves older ones to the archive."""

from bisect import bisect_left
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import override

from ledgermq.base import budget
from ledgermq.broker.key_index.index_view import IndexView
from ledgermq.broker.key_index.record_keys import key_hash
from ledgermq.broker.log.damage import DamagedRecordError
from ledgermq.broker.log.history import ArchiveReadError, History, OldMessages
from ledgermq.broker.log.reader import Dispatched
from ledgermq.broker.queues.consume_queue import ConsumeQueue
from ledgermq.broker.queues.pulls import (
    PullResult,
    PullStatus,
    passed_to,
    select_matches,
    units_to_scan,
)
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.remoting.message.record import peek_record
from ledgermq.remoting.names import PARCEL_TOPIC

from .catalog import Catalog
from .format import ANY_KEY, key_of
from .pieces import Piece, gaps, reach, within

_last_pos_of, _pos_of = attrgetter("run.last_pos"), attrgetter("physical_offset")


class Parcels(History):
    """The messages of a broker that are older than its queues' first local ones."""

    def __init__(
        self,
        catalog: Catalog,
        dispatched: Dispatched,
        archive: Callable[[], History | None] = lambda: None,
    ) -> None:
        """`archive` returns None while the broker has none."""
        self.catalog = catalog
        self._dispatched = dispatched
        self._archive = archive

    def in_use(self) -> History | None:
        """Return the history for the reader, which is faster without any."""
        return self if self.catalog.is_used else self._archive()

    def _local(self, key: QueueKey) -> ConsumeQueue:
        queues = self._dispatched.queues
        return queues.by_key.get(key, queues.empty_queue)

    def first_offset(self, key: QueueKey) -> int:
        """Return a queue's first offset in a parcel or in the log, after `Catalog.scan`."""
        has_holes = self._archive() is not None
        return self.catalog.first_offset(key, self._local(key).min_offset, has_holes=has_holes)

    def carried(self, key: QueueKey, offset: int = 0) -> Iterator[Piece]:
        """Yield the pieces of a queue from an offset on, up to its first local message."""
        start = max(offset, self.first_offset(key))
        return within(self.catalog.pieces(key), start, self._local(key).min_offset)

    async def store_ms(self, piece: Piece, offset: int) -> int:
        """Return the store time of a carried message; of a damaged one, the latest possible."""
        if offset == piece.run.first:
            return piece.run.first_ms
        with suppress(DamagedRecordError):
            return peek_record((await self.catalog.records(piece, [offset]))[0]).store_timestamp_ms
        return piece.run.last_ms

    async def first_since(self, key: QueueKey, store_ms: float) -> int | None:
        """Return the offset of the first carried message that was stored then or later, if any."""
        for piece in [p for p in self.carried(key) if p.run.last_ms >= store_ms]:
            low, high = piece.start, piece.stop
            while low < high and piece.run.first_ms < store_ms:
                middle = (low + high) // 2
                if await self.store_ms(piece, middle) < store_ms:
                    low = middle + 1
                else:
                    high = middle
            if low < piece.stop:
                return low
        return None

    async def removed(self, key: QueueKey, pos: int) -> list[range]:
        """Return the offsets of a queue that are lost if the log begins at a position."""
        local, archive = self._local(key), self._archive()
        following = await local.first_offset_from(pos)
        now = [range(piece.start, piece.stop) for piece in self.carried(key)]
        if archive is None or not archive.keeps(pos):
            now += local.intact(range(local.min_offset, following))
        kept = [piece for piece in self.catalog.pieces(key) if piece.pos >= pos]
        if archive is None and not self.catalog.has_damage:
            kept = list(within(kept, reach(kept, following), following))
        return [gap for some in now for gap in gaps(kept, some.start, some.stop)]

    async def with_key(
        self, index: IndexView, topic: str, key: str, count: int, begin_ms: int
    ) -> AsyncIterator[bytes | None]:
        """Yield the carried records of a topic that may have a key, from up to `count` parcels.

        None at the end means that there may be further parcels.
        """
        if not self.catalog.is_used:
            return
        await self.catalog.scan()
        keys = [(PARCEL_TOPIC, key_of(key_hash(topic, key))), (PARCEL_TOPIC, ANY_KEY)]
        results = await index.look_up(keys, count, begin_ms, 1 << 62)
        parcels = {pos for one in results for pos in one.offsets}
        found: list[Piece] = []
        for queue_id in list(self._dispatched.queues.by_topic.get(topic, ())) if parcels else ():
            found += (
                piece for piece in self.carried((topic, queue_id)) if piece.parcel.pos in parcels
            )
            await budget.pause()
        text = key.encode(errors="replace")
        for piece in sorted(found, key=_last_pos_of, reverse=True):
            for record in reversed(
                await self.catalog.records(piece, range(piece.start, piece.stop))
            ):
                if text in record:
                    yield record
            await budget.pause()
        if any(len(one.offsets) >= count for one in results):
            yield None

    @override
    def below(self, topic: str, queue_id: int, local: ConsumeQueue) -> OldMessages | None:
        if not local.min_offset or topic == PARCEL_TOPIC:
            return None
        archive, key = self._archive(), (topic, queue_id)
        archived = archive.below(topic, queue_id, local) if archive else None
        first = self.first_offset(key) if self.catalog.is_current() else 0
        return _Carried(self, key, local, archived, first) if first < local.min_offset else archived

    @override
    def keeps(self, pos: int) -> bool:
        archive = self._archive()
        return archive is not None and archive.keeps(pos)

    @override
    async def read_record(self, physical_offset: int) -> bytes | None:
        await self.catalog.scan()
        for key in self.catalog.queues():
            pieces = self.catalog.pieces(key)
            at = bisect_left(pieces, physical_offset, key=_last_pos_of)
            if record := await self._record_in(key, pieces[at : at + 3], physical_offset):
                return record
            await budget.pause()
        archive = self._archive()
        return await archive.read_record(physical_offset) if archive else None

    async def _record_in(self, key: QueueKey, pieces: Sequence[Piece], pos: int) -> bytes | None:
        """Look in the runs that span a position; a newer copy may have split one."""
        for piece in (p for p in pieces if p.run.first_pos <= pos <= p.run.last_pos):
            units = (await self.catalog.table(piece)).units
            at = bisect_left(units, pos, key=_pos_of)
            offset = piece.run.first + at
            if units[at].physical_offset == pos and offset >= self.first_offset(key):
                for newest in within(self.catalog.pieces(key), offset, offset + 1):
                    return (await self.catalog.records(newest, [offset]))[0]
        return None


class _Carried(OldMessages):
    """The carried and the archived part of a queue, for one request."""

    def __init__(
        self,
        parcels: Parcels,
        key: QueueKey,
        local: ConsumeQueue,
        archived: OldMessages | None,
        lowest: int,
    ) -> None:
        """No parcel has a message below the offset `lowest`."""
        self._parcels, self._catalog = parcels, parcels.catalog
        self._key = key
        self._local = local
        self._archived = archived
        self._lowest = lowest

    async def _next(self, offset: int) -> tuple[Piece | None, int]:
        """Return the first piece from an offset on, and its start or the first local offset."""
        if not self._catalog.is_current():
            await self._catalog.scan()
        self._check_topic()
        self._lowest = self._parcels.first_offset(self._key)
        piece = next(self._parcels.carried(self._key, offset), None)
        return piece, piece.start if piece else self._local.min_offset

    def _check_topic(self) -> None:
        if self._local.dropped:
            raise ArchiveReadError(f"topic {self._key[0]} changed while it was read; try again")

    @override
    def is_archived(self, offset: int) -> bool:
        piece = next(self._parcels.carried(self._key, offset), None)
        return self._archived is not None and (piece is None or piece.start != offset)

    @override
    def known_first_offset(self) -> int:
        archived = self._archived.known_first_offset() if self._archived else self._lowest
        return min(archived, self._lowest)

    @override
    async def first_offset(self) -> int:
        _, first = await self._next(0)
        return min(await self._archived.first_offset(), first) if self._archived else first

    @override
    async def find(
        self, offset: int, max_count: int, max_bytes: int, codes: Collection[int] | None
    ) -> PullResult:
        piece, following = await self._next(offset)
        if piece is not None and following == offset:
            found = await self._read(piece, max_count, max_bytes, codes)
        elif self._archived is None:
            found = passed_to(self._local, following)
            if offset < self._lowest:
                found.status = PullStatus.OFFSET_TOO_SMALL
        else:
            found = await self._archived.find(offset, max_count, max_bytes, codes)
            if found.status is PullStatus.OFFSET_TOO_SMALL:
                found.next_offset = min(found.next_offset, (await self._next(offset))[1])
        found.min_offset = self.known_first_offset()
        return found

    async def _read(
        self, piece: Piece, max_count: int, max_bytes: int, codes: Collection[int] | None
    ) -> PullResult:
        at = piece.start - piece.run.first
        count = min(units_to_scan(max_count, codes), piece.stop - piece.start)
        units = (await self._catalog.table(piece)).units[at : at + count]
        found = select_matches(self._local, piece.start, units, max_count, max_bytes, codes)
        records = await self._catalog.records(piece, found.offsets) if found.offsets else []
        self._check_topic()
        found.records = b"".join(records)
        return found

    @override
    async def store_time_at(self, offset: int) -> int | None:
        piece, following = await self._next(offset)
        if piece is not None and following == offset:
            return await self._parcels.store_ms(piece, offset)
        return await self._archived.store_time_at(offset) if self._archived else None

    @override
    async def offset_by_time(self, store_ms: int) -> int:
        await self._next(0)
        low = await self._parcels.first_since(self._key, store_ms)
        low = self._local.min_offset if low is None else low
        return min(await self._archived.offset_by_time(store_ms), low) if self._archived else low
