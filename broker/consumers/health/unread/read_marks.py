"""Remembers what has been read, where the offsets would not show it later.

The hidden rows say that a topic has been read, how a consumer group's last members have used a
topic, and which messages had been read before a group began or was reset.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import assert_never, override

from ledgermq.base import budget
from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.backlog import Backlogs
from ledgermq.broker.delivery.pop.popped import PoppedMessages
from ledgermq.broker.engine import Engine
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.retention.exemptions import exempt_muted_groups, topic_holds
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.group_events import (
    GroupDeleted,
    GroupEvent,
    LeadershipChanged,
    MemberJoined,
    MemberLeft,
    OffsetsReset,
    TopicChanged,
    TopicDeleted,
)
from ledgermq.broker.state.hidden_rows import (
    DELIVERED_ID,
    LAST_USE_ID,
    READ_BEFORE_IDS,
    SUBSCRIBED_ID,
    TOPIC_READ_ID,
    LastUse,
)
from ledgermq.broker.state.members import Member
from ledgermq.broker.state.offset_keys import FlatOffsets, GroupQueue
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import POP_GROUP, is_broker_group, is_tool_group

from .fetched import release_fetched

# A new leader takes what readers have fetched within this time for a gap.
_INTERVAL_S = 1.0


def is_program(group: str) -> bool:
    """Whether a consumer group belongs neither to the brokers nor to one of our tools."""
    return not (is_broker_group(group) or is_tool_group(group))


def is_marked_read(node: BrokerNode, topic: str) -> bool:
    """Whether a topic is known to have been read."""
    return bool(node.query_offset(POP_GROUP, topic, TOPIC_READ_ID))


def mark_read(node: BrokerNode, topic: str) -> None:
    """Store for good that a topic has been read."""
    is_ordinary = topic in node.metadata.topics and not topics.is_retry(topic)
    if node.ready and is_ordinary and not is_marked_read(node, topic):
        node.commit_offset(POP_GROUP, topic, TOPIC_READ_ID, 1)


class ReadMarks(LeaderTask):
    """Writes the rows at a leader or a master."""

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        clients: ClientTable[Connection],
        popped: PoppedMessages,
        backlogs: Backlogs,
    ) -> None:
        super().__init__()
        self._config = config
        self._engine = engine
        self._node, self._reader = engine.node, engine.reader
        self._clients = clients
        self._popped = popped
        self._backlogs = backlogs
        self._on_next_get = engine.stats.on_next_get

    @override
    async def _run(self) -> None:
        has_exempted = False
        while True:
            with suppress(PeerError):
                if not has_exempted:
                    await exempt_muted_groups(self._node)
                    has_exempted = True
            await asyncio.sleep(_INTERVAL_S)
            for topic in self._clients.readers.topics():
                with suppress(LedgerMQError):  # surveys report parcels that cannot be read
                    await self._store_fetched(topic)
                await budget.pause()

    async def _store_fetched(self, name: str) -> None:
        """Store the readers' progress now, because no survey runs while the disk has room."""
        node, topic = self._node, self._node.metadata.topics.get(name)
        if topic is None or topic.is_lite or topics.is_retry(name) or topics.is_dlq(name):
            return
        groups = list(filter(is_program, node.groups_with_rows(name)))
        if not await self._is_read(name, groups) and topic_holds(topic, self._config):
            await self._engine.parcels.catalog.scan()
            release_fetched(self._engine, self._clients.readers, name)

    def apply(self, event: GroupEvent) -> None:
        """The rows end with the offsets among which they are stored."""
        match event:
            case MemberJoined(group, member):
                self._store_use(group, member)
                for name in (name for name in member.topics if self._lacks_delivery(group, name)):
                    soon = asyncio.get_running_loop().call_soon  # not within a write of the log
                    store = partial(soon, self._store_delivery, group, name)
                    self._on_next_get[f"{name}@{group}"] = store
            case LeadershipChanged(ready):
                self._clients.readers.expect()
                self.lead(ready)
            case TopicDeleted(topic):
                self._clients.readers.forget(topic)
            case MemberLeft() | OffsetsReset() | GroupDeleted() | TopicChanged():
                pass
            case _:
                assert_never(event)

    async def before_join(self, group: str, member: Member) -> None:
        """Store what others have read of each topic that is new to a member's group."""
        for name in member.topics:
            await self.before_start(group, name, broadcasts=member.broadcasts)

    async def before_start(self, group: str, name: str, *, broadcasts: bool = False) -> None:
        """Do the same for one topic."""
        node, topic = self._node, self._node.metadata.topics.get(name)
        if topic is None or topic.is_lite or topics.is_retry(name):
            return
        if not (node.ready and is_program(group)):
            return
        if broadcasts:
            mark_read(node, name)
        elif group in node.metadata.groups and self._is_new(group, name):
            await self._begin(group, name, self._reader.stored_queues(topic))

    def _is_new(self, group: str, topic: str) -> bool:
        node = self._node
        has_begun = node.query_rows(group, topic) or node.stale_offsets.has_mark(group, topic)
        return not has_begun and self._reader.message_count(topic) > 0

    async def _begin(self, group: str, topic: str, queue_count: int) -> None:
        node, read = self._node, dict[int, int]()
        others = [name for name in node.groups_with_rows(topic) if is_program(name)]
        if not await self._is_read(topic, others):
            return
        for other in (name for name in others if name != group):
            for queue_id, offset in node.query_offsets(other, topic).items():
                read[queue_id] = max(offset, read.get(queue_id, 0))
        # Without any offset, broadcasters or a deleted group have read it.
        read = read or {n: self._reader.max_offset(topic, n) for n in range(queue_count)}
        for queue_id, offset in read.items():
            self._store_read(GroupQueue(group, topic, queue_id), offset)

    async def _is_read(self, topic: str, groups: Iterable[str]) -> bool:
        """Whether a topic is marked as read; mark it if one of these groups has read it."""
        for group in groups:
            with suppress(PeerError):  # without the archive, the topic counts as unread for now
                if is_marked_read(self._node, topic) or await self._backlogs.has_committed(
                    group, topic
                ):
                    mark_read(self._node, topic)
                    return True
        return is_marked_read(self._node, topic)

    async def before_move(self, offsets: FlatOffsets) -> None:
        """Store how far groups had read, before their offsets are set to lower ones."""
        for (group, topic, queue_id), offset in offsets.items():
            queue = GroupQueue(group, topic, queue_id)
            is_back = (self._node.query_offset(*queue) or 0) > offset and is_program(group)
            if is_back and await self._is_read(topic, [group]):
                before, unfinished = (
                    self._node.query_offset(*queue) or 0,
                    self._popped.unfinished(queue),
                )
                self._store_read(queue, min(before, unfinished.first) if unfinished else before)
                await budget.pause()

    async def before_deletion(self, group: str) -> None:
        """Store which topics a group has read, before its offsets go."""
        for topic in self._node.topics_with_rows(group) if is_program(group) else ():
            await self._is_read(topic, [group])
        self._node.flush_offsets()

    def _store_read(self, queue: GroupQueue, offset: int) -> None:
        node, (group, topic, queue_id) = self._node, queue
        offset = min(offset, self._reader.max_offset(topic, queue_id))
        if node.ready and 0 <= queue_id < len(READ_BEFORE_IDS):
            row = READ_BEFORE_IDS[queue_id]
            if offset > (node.query_offset(group, topic, row) or 0):
                node.commit_offset(group, topic, row, offset)

    def _lacks_delivery(self, group: str, topic: str) -> bool:
        rows = self._node.query_rows(group, topic)
        return self._node.ready and SUBSCRIBED_ID in rows and DELIVERED_ID not in rows

    def _store_delivery(self, group: str, topic: str) -> None:
        """Offsets at a group's moment may be its start or its progress; this row tells which.

        It is written at once, because a new leader also takes offsets from the notes of pops.
        """
        if self._lacks_delivery(group, topic):
            self._node.commit_offset(group, topic, DELIVERED_ID, 1)
            self._node.flush_offsets_of(group)

    def _store_use(self, group: str, member: Member) -> None:
        """A member that only peeks, assigns itself its queues or has paused shows nothing."""
        node, known = self._node, self._clients.consumer_group(group)
        if not (node.ready and known) or member.is_idle or all(map(topics.is_retry, member.topics)):
            return
        pulls = LastUse.POLLS if all(m.polls for m in known.members.values()) else LastUse.READS
        for topic in (name for name in node.topics_with_rows(group) if not topics.is_retry(name)):
            use = pulls if self._clients.has_pullers(group, topic) else LastUse.LEFT
            use = LastUse.READS if topic in known.poppers else use
            if use != (node.query_offset(group, topic, LAST_USE_ID) or LastUse.READS):
                node.commit_offset(group, topic, LAST_USE_ID, int(use))
