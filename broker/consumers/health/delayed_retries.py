"""Counts the retries that wait in the delay levels, which all consumer groups share.

A send-back adds its copy here. A new leader finds the earlier ones in the log, in parts.
"""

import asyncio
from array import array
from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import islice
from typing import Final

from ledgermq.base import budget
from ledgermq.broker.delivery.ended_retries import has_ended
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.state import topics
from ledgermq.remoting.names import SCHEDULE_GROUP, SCHEDULE_TOPIC

from .facts import MANY_FAILURES
from .messages import read_message

# No further retries are counted while so many wait.
MAX_COUNTED: Final = 1_000_000
# A new leader reads so many delayed messages in all, and so many in one part.
# Retries that it has not read count in the lag only when their delay has ended.
MAX_READS: Final = 100_000
_READS_AT_ONCE: Final = 2000


class DelayedRetries:
    """The places of the waiting retries: the queue id of a delay level, and an offset in it.

    Attributes:
        earlier: how many of them this leader has found in the log.
    """

    def __init__(self, node: BrokerNode, reader: MessageReader) -> None:
        self._node = node
        self._reader = reader
        # By retry topic and queue id, ascending. Delivered ones stay until `forget_delivered`.
        self._offsets: dict[str, dict[int, array[int]]] = {}
        self._count = 0
        # By retry topic: the place of a message with many failures.
        self._often_failed: dict[str, tuple[int, int]] = {}
        self._unread: Iterator[tuple[int, int]] = iter(())
        self._first_part: Iterator[tuple[int, int]] = iter(())
        # Without it, a reader could return while another still reads the last message.
        self._reading = asyncio.Lock()
        self._is_partial = False
        self.earlier = 0

    def lead(self, ready: bool) -> None:
        """Forget all retries; a new leader notes which delayed messages it must read."""
        self._offsets, self._often_failed, self._count = {}, {}, 0
        levels = self._node.metadata.topics.get(SCHEDULE_TOPIC)
        queue_ids = range(levels.read_queue_nums if levels and ready else 0)
        waiting = {
            q: range(self._delivered(q), self._reader.max_offset(SCHEDULE_TOPIC, q))
            for q in queue_ids
        }
        # The messages that will wait longest come first.
        places = ((q, offset) for q in reversed(waiting) for offset in reversed(waiting[q]))
        self._unread = islice(places, MAX_READS)
        self._first_part = islice(self._unread, _READS_AT_ONCE)
        self._is_partial = sum(map(len, waiting.values())) > _READS_AT_ONCE
        self.earlier = 0

    def add(self, retry_topic: str, queue_id: int, offset: int, failures: int) -> None:
        """Count a retry that has started to wait."""
        if failures >= MANY_FAILURES:
            self._often_failed[retry_topic] = queue_id, offset
        if self._count < MAX_COUNTED:
            self._count += 1
            levels = self._offsets.setdefault(retry_topic, {})
            insort(levels.setdefault(queue_id, array("q")), offset)

    def count(self, retry_topic: str) -> int:
        """Return how many retries wait to enter a topic."""
        levels = self._offsets.get(retry_topic, {}).items()
        return sum(len(found) - bisect_left(found, self._delivered(q)) for q, found in levels)

    def may_wait(self, retry_topic: str) -> bool:
        """Whether retries wait to enter a topic, or may be missing from the count."""
        return self._is_partial or self._count >= MAX_COUNTED or bool(self.count(retry_topic))

    def forget(self, retry_topic: str) -> None:
        """Stop counting the present retries of a topic."""
        self._count -= sum(map(len, self._offsets.pop(retry_topic, {}).values()))
        self._often_failed.pop(retry_topic, None)

    def often_failed(self, retry_topic: str) -> tuple[str, int, int] | None:
        """Return topic, queue id and offset of a waiting retry that has failed many times."""
        place = self._often_failed.get(retry_topic)
        is_waiting = place is not None and place[1] >= self._delivered(place[0])
        return (SCHEDULE_TOPIC, *place) if place and is_waiting else None

    async def read_first_part(self) -> None:
        """Read the first of the delayed messages that an earlier leader has stored, once."""
        await self._read(self._first_part)

    async def read_next_part(self) -> None:
        """Read some more of them."""
        await self._read(islice(self._unread, _READS_AT_ONCE))

    async def _read(self, places: Iterator[tuple[int, int]]) -> None:
        async with self._reading:
            for queue_id, offset in places:
                found = await read_message(self._reader, SCHEDULE_TOPIC, queue_id, offset)
                is_ended = has_ended(self._node, found.real_topic, found.stored_ms)
                if topics.is_retry(found.real_topic) and not is_ended:
                    self.add(found.real_topic, queue_id, offset, found.failures)
                    self.earlier += 1

    async def forget_delivered(self) -> None:
        """Free the memory of the retries whose delay has ended."""
        for topic in list(self._offsets):
            levels = self._offsets.get(topic, {})
            for queue_id, offsets in levels.items():
                delivered = bisect_left(offsets, self._delivered(queue_id))
                del offsets[:delivered]
                self._count -= delivered
            if not any(levels.values()):
                self.forget(topic)
            await budget.pause()

    def _delivered(self, queue_id: int) -> int:
        return self._node.query_offset(SCHEDULE_GROUP, SCHEDULE_TOPIC, queue_id) or 0
