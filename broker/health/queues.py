"""Measures the queues of consumer groups, from their offsets, their pops and the log."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from ledgermq.broker.delivery.popped import PoppedMessages
from ledgermq.broker.log.engine import Engine
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable
from ledgermq.remoting.connection import Connection

from .facts import Now, QueueFacts
from .messages import MessageFacts, read_message
from .pacer import Pacer

Place = tuple[str, int]

# So many queues are measured between two calls of the pacer.
_CHUNK: Final = 64
# The units of the pacer for a queue with a lag, which the rules visit several times.
_LAG_UNITS: Final = 6


class _Invisible(NamedTuple):
    """The popped messages of a queue; see `QueueFacts`."""

    first: int
    number: int
    lease_failures: int | None
    lease_end: int


class Reading(NamedTuple):
    """A topic that a consumer group reads.

    Attributes:
        origin: for the retry topic of pops, the topic that the group pops; else `topic`.
    """

    topic: str
    queues: int
    is_popped: bool
    origin: str


class Queues:
    """Reads the state that the broker has anyway, so a message causes no work here."""

    def __init__(
        self,
        engine: Engine,
        clients: ClientTable[Connection],
        popped: PoppedMessages,
        pacer: Pacer,
    ) -> None:
        self._node = engine.node
        self._metadata = engine.metadata
        self._reader = engine.reader
        self._clients = clients
        self._popped = popped
        self._pacer = pacer
        self._invisible: dict[tuple[str, str], dict[int, _Invisible]] = {}

    async def count_pops(self) -> None:
        """Find the invisible messages of all queues; `measure` uses them until the next call.

        Raises:
            PeerError: a new leader has not recovered them yet.
        """
        await self._popped.ready()
        found: dict[tuple[str, str], dict[int, _Invisible]] = {}
        for invisible in self._popped.invisible():
            await self._pacer.spend(2)
            note, lease = invisible.note, invisible.note.lease
            group, topic, queue_id = note.handle.queue
            queues = found.setdefault((group, topic), {})
            if lease is not None and lease.waiting:
                queues[queue_id] = _Invisible(lease.first, 0, lease.times, lease.end)
            elif note.offsets:
                first, number = note.offsets[0], len(note.offsets)
                if known := queues.get(queue_id):
                    first, number = min(first, known.first), number + known.number
                queues[queue_id] = _Invisible(first, number, None, 0)
        self._invisible = found

    def subscribed(self, group: str) -> dict[str, None]:
        """Return the topics that a group's connected members subscribe."""
        members = self._clients.consumer_group(group)
        names = dict.fromkeys(members.subscriptions if members else ())
        # Members with different topics replace each other's subscriptions.
        for own in dict.fromkeys(m.topics for m in members.members.values()) if members else ():
            names.update(dict.fromkeys(own))
        return names

    def readings(self, group: str) -> Iterator[Reading]:
        """Yield the topics that a group's members subscribe, or else those of its offsets."""
        members, known = self._clients.consumer_group(group), self._metadata.topics
        offsets = self._metadata.offsets.get(group, {})
        names = self.subscribed(group) or dict.fromkeys(offsets)
        pops = members is not None and members.consume_type == "CONSUME_POP"
        retries = {topics.pop_retry_topic(group, n): n for n in names if not topics.is_retry(n)}
        for name in names | retries:
            if (topic := known.get(name)) is not None:
                is_popped = (
                    (pops and name != topics.retry_topic(group))
                    or name in retries
                    or (group, name) in self._invisible
                    or bool(offsets.get(name, {}).get(topics.REQUEST_MODE_ID))
                )
                yield Reading(name, topic.read_queue_nums, is_popped, retries.get(name, name))

    async def measure(self, group: str, reading: Reading) -> list[QueueFacts]:
        """Return the queues of a topic in which a group has a lag, without times."""
        topic, found = reading.topic, []
        invisible = self._invisible.get((group, topic), {})
        committed, end_of = self._node.query_offset, self._reader.max_offset
        for start in range(0, reading.queues, _CHUNK):
            queue_ids = range(start, min(start + _CHUNK, reading.queues))
            await self._pacer.spend(len(queue_ids) + 1)
            for queue_id in queue_ids:
                offset, end = committed(group, topic, queue_id), end_of(topic, queue_id)
                if (offset or 0) < end or queue_id in invisible:
                    await self._pacer.spend(_LAG_UNITS)
                    found.append(self._facts(group, reading, queue_id, offset, end, invisible))
        return [queue for queue in found if queue.lag > 0]

    def _facts(
        self,
        group: str,
        reading: Reading,
        queue_id: int,
        offset: int | None,
        end: int,
        invisible: Mapping[int, _Invisible],
    ) -> QueueFacts:
        topic, members = reading.topic, self._clients.consumer_group(group)
        head = min(max(offset or 0, self._reader.known_first_offset(topic, queue_id)), end)
        queue = QueueFacts(topic, queue_id, head, head, end, end - head, reading.is_popped)
        queue.has_offset = offset is not None
        if popped := invisible.get(queue_id):
            queue.head, queue.lag = min(head, popped.first), queue.lag + popped.number
            queue.fetched, queue.lease_failures = max(head, popped.lease_end), popped.lease_failures
        elif not reading.is_popped:
            queue.fetched = min(max(head, self._clients.pull_offset(group, topic, queue_id)), end)
        polls = members is not None and members.consume_type == "CONSUME_ACTIVELY"
        if offset is None and (members is None or polls):
            queue.lag = 0  # the program keeps its offsets itself, or has not read this queue
        elif polls and not reading.is_popped and self._has_filter(group, topic):
            # Java's lite pull consumer commits no offset behind messages that its filter skips.
            queue.head, queue.lag = queue.fetched, end - queue.fetched
        return queue

    def _has_filter(self, group: str, topic: str) -> bool:
        subscription = self._clients.subscription(group, topic)
        return subscription is not None and subscription.sub_string not in ("", "*")

    async def message(self, place: Place, offset: int) -> MessageFacts:
        """Return the message at an offset."""
        return await read_message(self._reader, self._pacer, *place, offset)

    async def add_times(self, queue: QueueFacts, before: QueueFacts | None, now: Now) -> None:
        """Continue the history of a queue, and read the store times that have changed.

        Args:
            before: the queue at the last survey; None if it had no lag then. Messages that have
                arrived since then are not read, so a group that keeps up causes no reads.
        """
        queue.head_since_ms = now.ms
        if before is None:
            return
        if queue.head == before.head:
            queue.head_since_ms, queue.stored_ms = before.head_since_ms, before.stored_ms
        has_moved = queue.head != before.head or queue.end - queue.lag != before.end - before.lag
        has_moved |= queue.is_unordered_pop and queue.fetched != before.fetched
        queue.moved_ms = now.ms if has_moved else before.moved_ms
        if not queue.stored_ms and queue.head < before.end:
            queue.stored_ms = (await self.message(queue.place, queue.head)).stored_ms
        if not queue.is_unordered_pop or (queue.fetched == queue.head and not queue.is_awaited):
            queue.waiting_ms = queue.stored_ms
        elif queue.fetched < before.end and not queue.is_awaited:
            queue.waiting_ms = (await self.message(queue.place, queue.fetched)).stored_ms
