"""Serves the messages that have left the local log from the archive, at any node."""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, override

from ledgermq.broker.log.history import ArchiveReadError, History, OldMessages
from ledgermq.broker.queues.consume_queue import ConsumeQueue
from ledgermq.broker.queues.pulls import PullResult, PullStatus, select_matches, units_to_scan
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.server import LogServer
from ledgermq.dledger.store import entry
from ledgermq.remoting.names import (
    HALF_TOPIC,
    INTERNAL_TOPIC,
    OP_HALF_TOPIC,
    PARCEL_TOPIC,
    POP_TOPIC,
    RECALL_TOPIC,
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    WHEEL_TOPIC,
)

from .catalog import Query, Run
from .lookup import Lookup
from .store import ObjectStore

# The broker's services copy what they need of these topics before a log file is removed. They must
# not find the originals again.
_LOCAL_TOPICS: Final = frozenset(
    {
        INTERNAL_TOPIC, SCHEDULE_TOPIC, TIMER_TOPIC, WHEEL_TOPIC,
        RECALL_TOPIC, HALF_TOPIC, OP_HALF_TOPIC, POP_TOPIC, PARCEL_TOPIC,
    }
)  # fmt: skip
# The pull that passes the middle of a run reads ahead: one run, or several small ones.
_AHEAD_RUNS, _AHEAD_BYTES = 4, 128 << 10
_MAX_KNOWN_QUEUES: Final = 100_000


class ArchiveHistory(History):
    """The archive of a broker group, as one of its nodes reads it.

    Attributes:
        metadata: the replicated state; the methods need its `archive`.
        first_offsets: the last results of `OldMessages.first_offset`. They never fall.
    """

    def __init__(
        self, store: ObjectStore | None, metadata: Metadata, log: LogServer, catalog_path: Path
    ) -> None:
        """`store` is None on a node without the archive's keys, where all reads fail."""
        self.metadata = metadata
        self.first_offsets: dict[ConsumeQueue, int] = {}
        self._log = log
        self._lookup = None if store is None else Lookup(store, metadata, log, catalog_path)

    def start(self) -> None:
        """Start to keep the catalog up to date."""
        if self._lookup is not None:
            self._lookup.start()

    async def close(self) -> None:
        """Stop the downloads, and close the catalog."""
        if self._lookup is not None:
            await self._lookup.close()

    @asynccontextmanager
    async def lookup(self) -> AsyncIterator[Lookup]:
        """A context for the lookups of one request."""
        if self._lookup is None:
            raise ArchiveReadError(
                "old messages are in the broker group's archive, and this node is not configured"
                " for it. Give it the archive's keys (objectStoreBucket or tieredStoreFilePath)"
            )
        async with self._lookup.limited():
            yield self._lookup

    @property
    def _is_off(self) -> bool:
        """Whether the operator has turned the archive off for the group, and on this node."""
        head = self.metadata.archive
        return head is None or (head.is_stopped and self._lookup is None)

    def may_have_gap(self, topic: str) -> bool:
        """Whether the archive may lack messages of a topic after the first one that it has."""
        head, created = self.metadata.archive, self.metadata.creation_index(topic)
        if head is None or created is None or head.is_stopped:
            return True
        return head.gap_count > len(head.gaps) or any(g.last_index >= created for g in head.gaps)

    def is_complete(self, topic: str) -> bool:
        """Whether archive and local log have every message of a topic from its first offsets on."""
        head, created = self.metadata.archive, self.metadata.creation_index(topic)
        if head is None or created is None or self.may_have_gap(topic):
            return False
        # A trim may cover directories that an ancestor has deleted; they raised no first offsets.
        first_index = head.generation_index if self.metadata.expiry.begin_pos else head.begin_index
        return first_index <= max(created, 0)

    @override
    def below(self, topic: str, queue_id: int, local: ConsumeQueue) -> OldMessages | None:
        first = max(
            self.first_offsets.get(local, 0), self.metadata.expiry.first_offset(topic, queue_id)
        )
        if first >= local.min_offset or topic in _LOCAL_TOPICS or self._is_off:
            return None
        return _OldQueue(self, (topic, queue_id), local, first)

    @override
    def keeps(self, pos: int) -> bool:
        head, begin = self.metadata.archive, self._log.begin.index
        if head is None or head.is_stopped or head.begin_index > begin:
            return False
        following = (first for start, first in self._log.ledger.segment_begins() if start >= pos)
        has_gap = any(gap.last_index >= begin for gap in head.gaps)
        return not has_gap and head.next_index >= next(following, head.next_index + 1)

    @override
    async def read_record(self, physical_offset: int) -> bytes | None:
        pos = physical_offset - entry.HEADER_BYTES
        if self._is_off or not self.metadata.expiry.begin_pos <= pos < self._log.begin.pos:
            return None
        async with self.lookup() as lookup:
            if (located := await lookup.locate(pos)) is None:
                return None
            block, at = located
            if block.topic == PARCEL_TOPIC:
                return None  # it has the messages of all topics
            runs = await lookup.runs(lookup.query(block.topic, block.queue_id, block.first_offset))
            if not runs or block not in runs[0].blocks:
                return None  # it has expired meanwhile
            messages = await lookup.messages(runs[0], block.first_offset)
            return messages.record(messages.offset_at(at))


class _OldQueue(OldMessages):
    """The archived part of a queue, for one request."""

    def __init__(
        self, history: ArchiveHistory, key: tuple[str, int], local: ConsumeQueue, lowest: int
    ) -> None:
        """The queue has no message below offset `lowest`."""
        self._history = history
        self._key = key
        self._local = local
        self._lowest = lowest

    @override
    def known_first_offset(self) -> int:
        return self._lowest

    @override
    async def first_offset(self) -> int:
        if self._history.is_complete(self._key[0]):
            return self._lowest
        async with self._history.lookup() as lookup:
            return await self._look_up_first(lookup)

    async def _look_up_first(self, lookup: Lookup) -> int:
        _, first = await self._next(lookup, lookup.query(*self._key, self._lowest))
        known = self._history.first_offsets
        if len(known) >= _MAX_KNOWN_QUEUES:
            known.clear()
        known[self._local] = self._lowest = first
        return first

    async def _next(self, lookup: Lookup, query: Query) -> tuple[list[Run], int]:
        """Return the runs of a query, and the first offset from the query's on that exists."""
        # The local queue as it was when the query was made: it may be trimmed during the lookup.
        local_first = self._local.min_offset
        runs = await lookup.runs(query)
        self._check_topic()
        archived_first = max(runs[0].offsets.start, query.offset) if runs else local_first
        return runs, min(archived_first, local_first)

    def _check_topic(self) -> None:
        if self._local.dropped:
            raise ArchiveReadError(f"topic {self._key[0]} changed while it was read; try again")

    @override
    async def find(
        self, offset: int, max_count: int, max_bytes: int, codes: Collection[int] | None
    ) -> PullResult:
        if offset < self._lowest:
            return self._moved_to(await self.first_offset())
        async with self._history.lookup() as lookup:
            query = lookup.query(*self._key, offset)
            runs, following = await self._next(lookup, query._replace(limit=1 + _AHEAD_RUNS))
            if following != offset:
                await self._check_absence(lookup, query)
                return self._moved_to(following)
            messages = await lookup.messages(runs[0], offset)
            self._check_topic()
            units = messages.units(offset, units_to_scan(max_count, codes))
            found = select_matches(self._local, offset, units, max_count, max_bytes, codes)
            found.records = b"".join(map(messages.record, found.offsets))
            middle = (runs[0].offsets.start + runs[0].offsets.stop) / 2
            if messages.run == runs[0] and offset < middle <= found.next_offset:
                self._read_ahead(lookup, runs[1:])
            return found

    async def _check_absence(self, lookup: Lookup, query: Query) -> None:
        """Fail unless a gap, an expiry or the archive's start explains a missing message."""
        history, topic = self._history, self._key[0]
        if not history.is_complete(topic):
            await self._look_up_first(lookup)
        first = max(self._lowest, history.metadata.expiry.first_offset(*self._key))
        if query.offset >= first and not history.may_have_gap(topic):
            await lookup.report_missing(query)

    def _moved_to(self, offset: int) -> PullResult:
        status = PullStatus.OFFSET_TOO_SMALL
        return PullResult(status, [], offset, self._lowest, self._local.max_offset)

    def _read_ahead(self, lookup: Lookup, runs: list[Run]) -> None:
        size = 0
        for run in runs:
            if size < _AHEAD_BYTES and run.offsets.start < self._local.min_offset:
                lookup.prefetch(run)
                size += len(run.byte_range)

    @override
    async def store_time_at(self, offset: int) -> int | None:
        with suppress(ArchiveReadError):
            async with self._history.lookup() as lookup:
                runs = await lookup.known_runs(lookup.query(*self._key, offset))
                for block in runs[0].blocks if runs and offset >= self._lowest else ():
                    if 0 <= offset - block.first_offset < block.count:
                        is_last = offset == block.first_offset + block.count - 1
                        return block.last_ms if is_last else block.first_ms
        return None

    @override
    async def offset_by_time(self, store_ms: int) -> int:
        async with self._history.lookup() as lookup:
            query = lookup.query(*self._key, self._lowest)._replace(store_ms=store_ms)
            runs, offset = await self._next(lookup, query)
            if runs and offset in runs[0].offsets and runs[0].blocks[0].first_ms < store_ms:
                block = next(b for b in runs[0].blocks if b.last_ms >= store_ms)
                messages = await lookup.messages(runs[0], block.first_offset)
                return max(messages.offset_by_time(store_ms), offset)
            return offset
