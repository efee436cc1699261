"""Finds unfinished messages that have failed several times, in retry topics and delay levels.

Both are in the log, so a new leader finds the same messages.
"""

from collections.abc import Iterable
from typing import Final

from ledgermq.broker.log.engine import Engine
from ledgermq.broker.state import topics
from ledgermq.remoting.bodies.health import Cause, Kind
from ledgermq.remoting.names import SCHEDULE_GROUP, SCHEDULE_TOPIC

from .facts import MANY_FAILURES, Now, QueueFacts
from .messages import MessageFacts, read_message
from .pacer import Pacer

# A survey reads at most so many new messages of each delay level: the newest ones.
_MAX_READS: Final = 32


class Retries:
    """The messages that are retried again and again; one of each group is enough for a report."""

    def __init__(self, engine: Engine, pacer: Pacer) -> None:
        self._engine = engine
        self._pacer = pacer
        # By the queue id of a delay level: up to which offset it was read.
        self._read_to: dict[int, int] = {}
        # By retry topic: queue id and offset in the delay levels, and the message.
        self._delayed: dict[str, tuple[int, int, MessageFacts]] = {}

    async def read_delay_levels(self) -> None:
        """Find the retries that have started to wait for their delay."""
        reader, levels = self._engine.reader, self._engine.metadata.topics.get(SCHEDULE_TOPIC)
        for queue_id in range(levels.read_queue_nums if levels else 0):
            end = reader.max_offset(SCHEDULE_TOPIC, queue_id)
            start = max(self._read_to.get(queue_id, 0), self._delivered(queue_id), end - _MAX_READS)
            self._read_to[queue_id] = end
            for offset in range(start, end):
                found = await read_message(reader, self._pacer, SCHEDULE_TOPIC, queue_id, offset)
                is_known = found.real_topic in self._engine.metadata.topics
                if found.failures >= MANY_FAILURES and is_known:
                    self._delayed[found.real_topic] = queue_id, offset, found

    def _delivered(self, queue_id: int) -> int:
        return self._engine.node.query_offset(SCHEDULE_GROUP, SCHEDULE_TOPIC, queue_id) or 0

    async def causes(self, group: str, queues: Iterable[QueueFacts], now: Now) -> list[Cause]:
        """Return a cause for the head of a retry queue, or else for a retry that is delayed."""
        for queue in queues:
            if topics.is_retry(queue.topic):
                place = *queue.place, queue.head
                found = await read_message(self._engine.reader, self._pacer, *place)
                if found.failures >= MANY_FAILURES:
                    return [_cause(found, now)]
        retry_topic = topics.retry_topic(group)
        if delayed := self._delayed.get(retry_topic):
            queue_id, offset, found = delayed
            if offset >= self._delivered(queue_id):
                return [_cause(found, now)]
            del self._delayed[retry_topic]
        return []


def _cause(message: MessageFacts, now: Now) -> Cause:
    return Cause(
        kind=Kind.RETRIED_MESSAGE,
        topic=message.origin,
        message_id=message.message_id,
        keys=message.keys,
        age_ms=now.age_ms(message.stored_ms),
        failures=message.failures,
    )
