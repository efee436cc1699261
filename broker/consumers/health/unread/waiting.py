"""Adds up the delayed messages and open transactions, and finds out whose they are.

The delayed messages of all topics share their queues, so only the records name the topics. If they
may fill a disk, the survey reads the properties of a sample, which is even over their bytes.
"""

import math
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Final

from ledgermq.base import budget
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.delivery.delay_rules import WaitingQueue
from ledgermq.broker.delivery.deleted_topics import has_lost_topic
from ledgermq.broker.delivery.ended_retries import has_ended
from ledgermq.broker.engine import Engine
from ledgermq.broker.log.stored_message import Stored, unpack_messages
from ledgermq.broker.retention.parcels.format import RECORD_OVERHEAD
from ledgermq.broker.retention.room.holds import Sample, Waiting, WaitingShare
from ledgermq.broker.state.topics import is_system
from ledgermq.remoting.message.properties import PropertyName, decode_properties
from ledgermq.remoting.names import HALF_TOPIC

from .queue_sizes import QueueSizes

_SAMPLES: Final = 128
# About what an end marker, and the properties of a half message's copy, add to the log.
_MARKER_BYTES: Final = 640
# The sample is read if this multiple of the waiting bytes exceeds half of the room that unread
# messages leave. The policy names the waiting messages only at a much greater size.
_SAMPLED_FACTOR: Final = 64
# The steps of the sample vary, because equal steps could meet only one of two alternating topics.
_SHIFT: Final = (math.sqrt(5) - 1) / 2

# A topic, and the producer group of open transactions; None for delayed messages.
_Owner = tuple[str, str | None]


async def survey_waiting(
    config: BrokerConfig,
    engine: Engine,
    sizes: QueueSizes,
    queues: Iterable[WaitingQueue],
    room: float,
) -> Waiting:
    """Return the messages that wait in these queues; `room` is what unread messages leave."""
    overhead = max(engine.node.records.header_bytes, RECORD_OVERHEAD)
    measured, owners = list[tuple[WaitingQueue, int]](), Counter[_Owner]()
    number = size = deliveries = markers = growth = 0
    for waiting in queues:
        queue = engine.reader.queue(*waiting.key)
        first = max(waiting.first, queue.min_offset)
        count = max(queue.max_offset - first, 0)
        _, record_bytes = await sizes.measure(queue, first)
        measured.append((waiting._replace(first=first), record_bytes))
        for owner, known_bytes in waiting.earlier_sizes.items():
            owners[owner] += known_bytes
        own = record_bytes + count * overhead + sum(waiting.earlier_sizes.values())
        number, size = number + count + waiting.earlier, size + own
        deliveries += own * waiting.copies
        if waiting.key[0] == HALF_TOPIC:
            markers += (count + waiting.earlier) * _MARKER_BYTES
            growth += (count + waiting.uncopied) * _MARKER_BYTES
        await budget.pause()
    counted = Waiting(number, size + markers, deliveries, growth=growth)
    if not size or _SAMPLED_FACTOR * counted.size < room / 2:
        return counted
    weight, ended = (size - owners.total()) // _SAMPLES, 0
    async for stored in _sample(engine, sizes, measured):
        if found := _owner(engine, stored):
            owners[found] += weight
        else:
            ended += weight
    return counted._replace(sample=Sample(size, ended, _largest(config, owners)))


async def _sample(
    engine: Engine, sizes: QueueSizes, measured: Sequence[tuple[WaitingQueue, int]]
) -> AsyncIterator[Stored]:
    """Yield the sample without bodies; `measured` has the queues with their bytes."""
    step, before = sum(size for _, size in measured) / _SAMPLES, 0
    marks = [int((n + n * _SHIFT % 1) * step) for n in range(_SAMPLES)]
    for waiting, size in measured:
        if own := [mark - before for mark in marks if before <= mark < before + size]:
            queue = engine.reader.queue(*waiting.key)
            for offset in await sizes.offsets_at(queue, waiting.first, own):
                if record := await engine.reader.read_without_body(*waiting.key, offset):
                    yield unpack_messages(record)[0]
                await budget.pause()
        before += size


def _owner(engine: Engine, stored: Stored) -> _Owner | None:
    """Return whose message it is; None: a deletion or a skip has given it up."""
    node, properties = engine.node, decode_properties(stored.message.properties)
    topic = properties.get(PropertyName.REAL_TOPIC, "")
    if stored.message.topic == HALF_TOPIC:
        return topic, properties.get(PropertyName.PGROUP, "")
    if has_lost_topic(node, stored, properties) or has_ended(node, topic, stored.store_ms):
        return None
    return topic, None


def _largest(config: BrokerConfig, owners: Mapping[_Owner, int]) -> WaitingShare | None:
    """Return the largest share of the topic that has the most bytes."""
    topics = Counter[str]()
    for (topic, _), size in owners.items():
        topics[topic] += size
    found = max(owners, key=lambda owner: (topics[owner[0]], owners[owner]), default=None)
    return found and WaitingShare(*found, owners[found], is_system(found[0], config))
