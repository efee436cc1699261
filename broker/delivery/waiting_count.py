"""Counts the waiting messages and their bytes for the disk gauge; see `log/reserved_room.py`.

The sizes come from the queues' units, each of which is read once.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from ledgermq.base import budget
from ledgermq.base.errors import PeerError
from ledgermq.base.override import override
from ledgermq.broker.log.disk_gauge import DiskGauge
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.log.reserved_room import Waiting
from ledgermq.broker.queues.consume_queue import ConsumeQueue
from ledgermq.broker.queues.pulls import bytes_of
from ledgermq.dledger.store.entry import HEADER_BYTES

from .delay_rules import QueueKey

# Limits of a span.
_MAX_COUNT, _MAX_BYTES = 1024, 4 << 20
# Pause for each queue after a round, so that many queues take only a small share of the CPU time.
_PAUSE_S: Final = 0.0005


class WaitingQueue(NamedTuple):
    """The waiting messages of a queue.

    Attributes:
        first: all messages from this offset on wait.
        growth: the bytes that a copy adds to each.
        copies: so many bring each to its topic.
    """

    key: QueueKey
    first: int
    growth: int = 0
    copies: int = 0


class _Span(NamedTuple):
    """Consecutive messages: their offsets, and the bytes of the queue before and after them."""

    first: int
    end: int
    bytes_before: int
    bytes_after: int


class WaitingCount(LeaderTask):
    """Runs a round after each measurement of the disk."""

    def __init__(
        self,
        gauge: DiskGauge,
        reader: MessageReader,
        queues: Callable[[], Awaitable[Iterable[WaitingQueue]]],
        *,
        in_group: bool,
    ) -> None:
        """`queues` may raise a `PeerError` while a new leader recovers its state."""
        super().__init__()
        self._gauge = gauge
        self._reader = reader
        self._queues = queues
        self._header = HEADER_BYTES if in_group else 0
        self._spans: dict[ConsumeQueue, deque[_Span]] = {}
        self._measured = asyncio.Event()
        gauge.listeners.append(self._measured.set)

    @override
    def lead(self, ready: bool) -> None:
        super().lead(ready)
        self._spans = {}
        self._gauge.reserve_for(Waiting())

    @override
    async def _run(self) -> None:
        while True:
            self._measured.clear()
            with suppress(PeerError):
                await self._round()
            await self._measured.wait()

    async def _round(self) -> None:
        found: list[Waiting] = []
        known, self._spans = self._spans, {}
        for key, start, growth, copies in await self._queues():
            queue = self._reader.queue(*key)
            first = max(start, queue.min_offset)
            number, size = max(queue.max_offset - first, 0), 0
            if number:
                spans = self._spans[queue] = known.get(queue, deque())
                size = await self._size(key, spans, first, first + number) + number * self._header
            found.append(Waiting(number, size, number * growth, size * copies))
            await budget.pause()
        self._gauge.reserve_for(Waiting(*map(sum, zip(*found, strict=True))))
        await asyncio.sleep(len(found) * _PAUSE_S)

    async def _size(self, key: QueueKey, spans: deque[_Span], first: int, end: int) -> int:
        """Return the bytes of a range of offsets; read the units that `spans` lacks."""
        while spans and not spans[0].first <= first < spans[0].end:
            spans.popleft()
        while (last := spans[-1] if spans else _Span(first, first, 0, 0)).end < end:
            found = await self._reader.find_later(
                *key, last.end, max_count=_MAX_COUNT, max_bytes=_MAX_BYTES, codes=None
            )
            if not found.units:  # they were removed meanwhile
                break
            after = last.bytes_after + bytes_of(found.units)
            is_short = last.end - last.first < _MAX_COUNT and after - last.bytes_before < _MAX_BYTES
            if spans and is_short:
                spans[-1] = last._replace(end=found.next_offset, bytes_after=after)
            else:
                spans.append(_Span(last.end, found.next_offset, last.bytes_after, after))
            await budget.pause()
        if not spans:
            return 0
        head = spans[0]
        unread = (head.end - first) / (head.end - head.first)
        rest = spans[-1].bytes_after - head.bytes_after
        return rest + int(unread * (head.bytes_after - head.bytes_before))
