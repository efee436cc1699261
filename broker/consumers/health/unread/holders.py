"""Who holds which messages; docs/retention.md lists the rules.

A program's consumer group holds what it has not committed in each topic that it uses, with or
without members. Dead letters are held until they are replayed, and a topic's messages until a
program has read the topic. What a `Reader` or a tool fetches changes nothing.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from ledgermq.base import budget
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.backlog import Backlogs, Reading
from ledgermq.broker.consumers.health.facts import Backlog
from ledgermq.broker.consumers.name_holds import holds_all_names
from ledgermq.broker.delivery.pop.keys.leases import KeyLeases
from ledgermq.broker.engine import Engine
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.retention.exemptions import group_holds, topic_holds
from ledgermq.broker.retention.room.holds import Strength, WayOut
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.hidden_rows import READ_BEFORE_IDS, TOPIC_USE_ID, TopicUse
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR, TopicConfig
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, TOOLS_GROUP

from .read_marks import is_marked_read, mark_read, released_offsets
from .topic_uses import is_program
from .ways_out import WaysOut

# Popped messages are carried if at least this share of the messages behind them is unfinished too.
# Otherwise they are redelivered before their file goes, so one long job holds no later message.
_UNFINISHED_SHARE, _FINISHED_ANYWAY = 1 / 4, 16


class Part(NamedTuple):
    """The held messages of a queue, from the offset `first` on; only a group has a `way_out`."""

    key: QueueKey
    first: int
    strength: Strength
    group: str = ""
    way_out: WayOut | None = None


class Holders:
    """Answers at a leader, a master or a slave; await `Backlogs.prepare` first."""

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        clients: ClientTable[Connection],
        backlogs: Backlogs,
        keys: KeyLeases,
    ) -> None:
        self._config = config
        self._node, self._reader = engine.node, engine.reader
        self._clients = clients
        self._backlogs = backlogs
        self._ways_out = WaysOut(config, engine.node, clients, backlogs, keys)

    # --- consumer groups ----------------------------------------------------------------------

    def counts(self, reading: Reading) -> bool:
        """Whether the topic of a reading holds unread messages; for retries, also their origin."""
        known = map(self._node.metadata.topics.get, {reading.topic, reading.origin})
        return all(topic is not None and topic_holds(topic, self._config) for topic in known)

    def readings(self, group: str) -> list[Reading]:
        """Return the topics of a group that hold unread messages."""
        return list(filter(self.counts, self._backlogs.readings(group)))

    def strength(self, group: str, reading: Reading) -> Strength | None:
        """Return how a group holds its backlog in one of its `readings`; None: it does not."""
        node, topic = self._node, reading.origin
        known = node.metadata.topics.get(topic)
        if known is not None and known.attributes.get(KEEP_UNREAD_FOR) == group:
            return Strength.KEPT
        holds = self._is_sharing_program(group) and group_holds(node, group)
        return Strength.BACKLOG if holds and self._config.unread_reserved_days else None

    def _is_sharing_program(self, group: str) -> bool:
        """Whether a consumer group exists, belongs to a program, and does not broadcast."""
        is_known = group in self._node.metadata.groups and is_program(group)
        return is_known and self._clients.message_model(group) != "BROADCASTING"

    async def _is_released(self, group: str, topic: str) -> bool:
        """Whether 0.10.0 has released a topic, because its poller had stopped without a commit."""
        has_polled = self._node.query_offset(group, topic, TOPIC_USE_ID) == TopicUse.POLLS
        if not has_polled or await self._backlogs.has_committed(group, topic):
            return False
        return self._clients.consumer_group(group) is None

    def read_before(self, group: str, key: QueueKey) -> int:
        """Return the offset up to which a queue had been read when a group began or was reset."""
        is_marked = key[1] < len(READ_BEFORE_IDS)
        return (is_marked and self._node.query_offset(group, key[0], READ_BEFORE_IDS[key[1]])) or 0

    async def parts(self, group: str, reading: Reading) -> list[Part]:
        """Return what a group holds in one of its `readings`."""
        strength, found = self.strength(group, reading), list[Part]()
        is_kept = strength is Strength.KEPT
        if strength is None or (not is_kept and await self._is_released(group, reading.topic)):
            return []
        # Lite names without a subscriber wait before the head.
        backlogs = await self._backlogs.of_topic(group, reading)
        queues = [q for q in backlogs if q.head < q.end or q.in_flight or q.passed]
        if not queues:
            return []
        way_out = await self._ways_out.choose(group, reading, queues, is_kept=is_kept)
        has_members = self._clients.consumer_group(group) is not None
        rows = self._node.query_rows(group, reading.topic)
        has_marks = not is_kept and max(rows, default=0) >= READ_BEFORE_IDS.start
        for queue in queues:
            key, is_plain = queue.place, not (has_members or queue.in_flight or queue.passed)
            first = queue.head if is_plain else await self._first_held(group, queue)
            if self._config.is_slave:
                first = max(first, self._node.masters_offset(group, *key))
            if has_marks and first < (read := self.read_before(group, key)):
                found.append(Part(key, first, Strength.AGAIN, group, way_out))
                first = read
            if first < queue.end:
                found.append(Part(key, first, strength, group, way_out))
        return found

    async def _first_held(self, group: str, queue: Backlog) -> int:
        if queue.in_flight and queue.is_unordered_pop:
            popped = queue.fetched - queue.head
            if popped <= queue.in_flight / _UNFINISHED_SHARE + _FINISHED_ANYWAY:
                return queue.head
        return await self._backlogs.first_unread(group, queue)

    # --- messages without a consumer group ----------------------------------------------------

    async def unclaimed(self) -> list[Part]:
        """Return the dead letters, and the messages of the topics that no program has read."""
        if not self._config.unread_reserved_days:
            return []
        known, waiting = self._node.metadata.topics, dict[str, TopicConfig]()
        for topic in list(known.values()):
            if self._may_be_unclaimed(topic):
                waiting[topic.topic_name] = topic
            await budget.pause()
        read = await self._committed(waiting) if waiting else {}
        found: list[Part] = []
        for name, topic in waiting.items():
            await budget.pause()
            firsts = read.get(name, {})
            if _has_letters(name):
                _raise_to(firsts, self._node.query_offsets(TOOLS_GROUP, name))  # the replays
            elif any(firsts.values()):
                mark_read(self._node, name)
                continue
            else:
                firsts = released_offsets(self._node, name)
            found += (
                Part((name, queue_id), first, Strength.UNCLAIMED)
                for queue_id in range(self._reader.stored_queues(topic))
                if (first := firsts.get(queue_id, 0)) < self._reader.max_offset(name, queue_id)
            )
        return found

    def _may_be_unclaimed(self, topic: TopicConfig) -> bool:
        name = topic.topic_name
        is_exempt = topics.is_retry(name) or (topic.is_lite and not holds_all_names(topic))
        if is_exempt or not self._reader.message_count(name):
            return False
        is_open = _has_letters(name) or not is_marked_read(self._node, name)
        return is_open and topic_holds(topic, self._config)

    async def _committed(self, names: Collection[str]) -> dict[str, dict[int, int]]:
        """Return the highest offset of any program in each queue of some topics."""
        node, found = self._node, dict[str, dict[int, int]]()
        for group in filter(is_program, {**node.metadata.groups, **node.metadata.offsets}):
            for topic in (name for name in node.topics_with_rows(group) if name in names):
                if await self._backlogs.has_committed(group, topic):
                    _raise_to(found.setdefault(topic, {}), node.query_offsets(group, topic))
            await budget.pause()
        return found


def _has_letters(topic: str) -> bool:
    return topics.is_dlq(topic) or topic == CHECK_MAX_TIME_TOPIC


def _raise_to(highest: dict[int, int], offsets: Mapping[int, int]) -> None:
    for queue_id, offset in offsets.items():
        highest[queue_id] = max(offset, highest.get(queue_id, 0))
