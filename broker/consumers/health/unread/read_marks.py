"""Remembers what has been read, where the offsets would not show it later.

The hidden rows say that a topic has been read, and which messages had been read before a consumer
group began or was reset.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import assert_never, override

from ledgermq.base import budget
from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.group_creation import find_or_create
from ledgermq.broker.consumers.health.backlog import Backlogs
from ledgermq.broker.delivery.pop.popped import PoppedMessages
from ledgermq.broker.engine import Engine
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.retention.exemptions import exempt_muted_groups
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
    READ_BEFORE_IDS,
    SUBSCRIBED_ID,
    TOPIC_READ_ID,
    TopicUse,
)
from ledgermq.broker.state.members import Member
from ledgermq.broker.state.offset_keys import FlatOffsets, GroupQueue
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import POP_GROUP

from .first_uses import FirstUses, Store
from .former_pollers import FormerPollers
from .topic_uses import TopicUses, is_program

_RETRY_S = 1.0


def is_marked_read(node: BrokerNode, topic: str) -> bool:
    """Whether a topic is known to have been read."""
    return bool(node.query_offset(POP_GROUP, topic, TOPIC_READ_ID))


def mark_read(node: BrokerNode, topic: str) -> None:
    """Store for good that a topic has been read."""
    is_ordinary = topic in node.metadata.topics and not topics.is_retry(topic)
    if node.ready and is_ordinary and not is_marked_read(node, topic):
        node.commit_offset(POP_GROUP, topic, TOPIC_READ_ID, 1)


def released_offsets(node: BrokerNode, topic: str) -> dict[int, int]:
    """Return, by queue id, up to where 0.10.0 has released a topic that no group had read."""
    rows = node.query_rows(POP_GROUP, topic).items()
    return {READ_BEFORE_IDS.index(row): offset for row, offset in rows if row in READ_BEFORE_IDS}


class ReadMarks(LeaderTask):
    """Writes the rows at a leader or a master; any other node calls `report` with a use.

    Attributes:
        uses: stores a group's use of a topic, after the marks of its beginning there.
        first_uses: commits the uses that begin a hold.
    """

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        clients: ClientTable[Connection],
        popped: PoppedMessages,
        backlogs: Backlogs,
        report: Store,
    ) -> None:
        super().__init__()
        self._config = config
        self._node, self._reader = engine.node, engine.reader
        self._clients = clients
        self._popped = popped
        self._backlogs = backlogs
        self._on_next_get = engine.stats.on_next_get
        self.uses = TopicUses(engine, clients)
        self._pollers = FormerPollers(engine)
        self.first_uses = FirstUses(engine.node, self.uses, self._begin_use, report)

    @override
    async def _run(self) -> None:
        while True:
            with suppress(PeerError):
                return await exempt_muted_groups(self._node)
            await asyncio.sleep(_RETRY_S)

    @override
    async def close(self) -> None:
        await self.first_uses.close()
        await super().close()

    def apply(self, event: GroupEvent) -> None:
        """The rows end with the offsets among which they are stored."""
        match event:
            case MemberJoined(group, member):
                for name in (name for name in member.topics if self._lacks_delivery(group, name)):
                    soon = asyncio.get_running_loop().call_soon  # not within a write of the log
                    store = partial(soon, self._store_delivery, group, name)
                    self._on_next_get[f"{name}@{group}"] = store
            case TopicChanged(topic, is_new):
                for group in self._clients.groups_of_topic(topic) if is_new else ():
                    self.note_use(group, topic, {})
            case LeadershipChanged(ready):
                self._pollers.unpulled.clear()
                self.lead(ready)
            case GroupDeleted(name) | TopicDeleted(name):
                for place in [place for place in self._pollers.unpulled if name in place]:
                    del self._pollers.unpulled[place]
            case MemberLeft() | OffsetsReset():
                pass
            case _:
                assert_never(event)

    def awaits_use(self, group: str, topic: str) -> bool:
        """Whether a pull must call `note_use`."""
        place = group, topic
        is_due = place in self._pollers.unpulled or place in self.first_uses.pending
        return is_due or self.uses.is_missing(group, topic)

    def note_use(self, group: str, topic: str, pulled: Mapping[int, int]) -> None:
        """Store that a group uses a topic; `pulled` has the offsets of its pulls, by queue id."""
        if not self._node.ready:
            # A member's offsets hold the topic until its heartbeat reaches the leader.
            if not (self._clients.subscription(group, topic) and self._backlogs.uses(group, topic)):
                self.first_uses.start(group, topic)
            return
        members = self._clients.members(group)
        if not members and self._pollers.lacks_mark(group, topic):
            return  # its offsets hold the topic until its heartbeat arrives
        polls = all(member.polls for member in members)
        self._pollers.pulled(group, topic, pulled, polls=polls)
        if self._is_new(group, topic):
            self.first_uses.start(group, topic)
        else:
            self.store_use(group, topic, polls=polls)

    async def _begin_use(self, group: str, topic: str) -> None:
        if self.uses.is_missing(group, topic) and not self._backlogs.uses(group, topic):
            await find_or_create(self._node, self._config, group)
            await self.before_start(group, topic)
            polls = all(member.polls for member in self._clients.members(group))
            self.store_use(group, topic, polls=polls)

    async def before_join(self, group: str, member: Member) -> None:
        """Store a member's topics, and what others have read of those that are new to its group."""
        if member.broadcasts:
            self.uses.end_for_broadcasters(group)
        for name in member.topics:
            await self.before_start(group, name, broadcasts=member.broadcasts)
            awaits_pull = member.polls and self._pollers.is_marked(group, name)
            if not (member.broadcasts or awaits_pull):
                self.store_use(group, name, polls=member.polls)

    def store_use(self, group: str, topic: str, *, polls: bool) -> None:
        """Write a row at once if it begins a hold, because a filling disk delays the offsets."""
        was_used = self._backlogs.uses(group, topic)
        self.uses.store(group, topic, TopicUse.POLLERS if polls else TopicUse.WORKERS)
        if not was_used and self._backlogs.uses(group, topic):
            self._node.flush_offsets_of(group)
            self.first_uses.start(group, topic)

    async def before_start(self, group: str, name: str, *, broadcasts: bool = False) -> None:
        """Store what others have read of a topic, if it is new to a group."""
        node, topic = self._node, self._node.metadata.topics.get(name)
        if topic is None or topic.is_lite or topics.is_retry(name):
            return
        if not (node.ready and is_program(group)):
            return
        if broadcasts:
            mark_read(node, name)
        elif group in node.metadata.groups and self._is_new(group, name):
            read = await self._read_by_others(group, name, self._reader.stored_queues(topic))
            for queue_id, offset in read.items():
                self._store_read(GroupQueue(group, name, queue_id), offset)

    def _is_new(self, group: str, topic: str) -> bool:
        node = self._node
        has_begun = node.query_rows(group, topic) or node.stale_offsets.has_mark(group, topic)
        return not has_begun and self._reader.message_count(topic) > 0

    async def _read_by_others(self, group: str, topic: str, queue_count: int) -> dict[int, int]:
        node, read = self._node, dict[int, int]()
        others = [name for name in node.groups_with_rows(topic) if is_program(name)]
        if not await self._is_read(topic, others):
            return released_offsets(node, topic)
        for other in (name for name in others if name != group):
            for queue_id, offset in node.query_offsets(other, topic).items():
                read[queue_id] = max(offset, read.get(queue_id, 0))
        # Without any offset, broadcasters or a deleted group have read it, or an operator says so.
        return read or {n: self._reader.max_offset(topic, n) for n in range(queue_count)}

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
            if not self._node.query_rows(group, topic):  # or it would look like a former poller
                self.uses.store(group, topic, TopicUse.WORKERS)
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
