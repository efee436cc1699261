"""Owns the state of the consumer groups, and passes each of their events to all its tables."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Protocol, override
from weakref import WeakValueDictionary

from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.backlog import Backlogs
from ledgermq.broker.consumers.health.obstacles import Obstacles
from ledgermq.broker.consumers.health.queues import Queues
from ledgermq.broker.consumers.health.unread.read_marks import ReadMarks
from ledgermq.broker.consumers.health.watch import ConsumerWatch
from ledgermq.broker.delivery.deleted_topics import Deletion, store_deletion
from ledgermq.broker.delivery.ended_retries import ended_row
from ledgermq.broker.delivery.pop.retries import is_needed_by_others, retry_owners, retry_queues
from ledgermq.broker.delivery.services import DeliveryServices
from ledgermq.broker.engine import Engine
from ledgermq.broker.layout.other_groups import OtherGroups
from ledgermq.broker.layout.service import Layouts, LiteSwitches
from ledgermq.broker.retention.losses import Losses
from ledgermq.broker.services import BrokerService, Job
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable, HeartbeatChange
from ledgermq.broker.state.finished_notes import FinishedNotes
from ledgermq.broker.state.group_events import (
    GroupEvent,
    GroupTable,
    LeadershipChanged,
    MemberJoined,
    OffsetsReset,
)
from ledgermq.broker.state.lock_rows import LockRows
from ledgermq.broker.state.offset_keys import FlatOffsets, GroupQueue
from ledgermq.broker.state.order_locks import OrderLocks
from ledgermq.broker.state.parts.base import slices
from ledgermq.broker.state.stale_marks import Holder
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import RETRY_PREFIX

from .answered_reset import AnsweredReset
from .client_manager import ClientManager
from .filter_conflicts import FilterConflicts
from .inherited_retries import InheritedRetries
from .latest import LatestMoments
from .lite_groups import LiteGroups
from .lock_life import LockLife
from .long_polling import LongPolling
from .pending_resets import PendingResets
from .queue_modes import QueueModes
from .skips import SkipReports
from .waiting_pops import WaitingPops

_EXPIRE_S, _END_LOCKS_S = 10.0, 0.5
# Offsets that are written in one loop iteration.
_STORED_AT_ONCE = 1000


class OffsetWriter(Protocol):
    """Stores rows from any node: a follower passes them to its leader, a slave to its master."""

    def commit_offsets(self, group: str, topic: str, offsets: Mapping[int, int]) -> None:
        """Store a consumer group's offsets in queues of a topic."""

    def begin_queue(self, holder: Holder, topic: str, queue_id: int, first: int) -> None:
        """Store that a marked holder pulls a queue from its first offset."""

    async def report_use(self, group: str, topic: str) -> None:
        """Report a pull that this node has served without leading; repeat it after an error."""


class Coordinator(BrokerService):
    """The tables of all consumer groups; each class says what it holds.

    A change that must be in the log before or after an event is a method here.
    """

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        delivery: DeliveryServices,
        clients: ClientTable[Connection],
        access: Access,
        *,
        writer: OffsetWriter,
        pulls: LongPolling,
        pops: WaitingPops,
        watches: WaitingPops,
        other_groups: OtherGroups,
        switches: LiteSwitches,
    ) -> None:
        node, reader, popped = engine.node, engine.reader, delivery.popped
        self._delivery, self._watches = delivery, watches
        self.config, self.engine, self.metadata = config, engine, engine.metadata
        self.node, self.reader, self.writer = node, reader, writer
        self.clients, self.popped = clients, popped
        self.manager = ClientManager(clients, node, config, self._members_changed)
        self.locks = OrderLocks(LockRows(node, engine.terms))
        self._lock_life = LockLife(self.locks, engine, clients)
        self.moments = LatestMoments(engine, clients)
        self.resets = PendingResets(
            engine, clients, pulls.wake_topic, writer.commit_offsets, is_slave=config.is_slave
        )
        self.finished = FinishedNotes()
        self.layouts = Layouts(
            node, config, clients, self.locks, other_groups, switches, pulls.wake_topic
        )
        self.lite = LiteGroups(node, reader, delivery, pops, self.layouts)
        self.modes = QueueModes(config, node, clients, self.locks, popped, self.manager.notify)
        self.inherited_retries = InheritedRetries(
            node, clients, delivery.pop_queues, popped, self.modes
        )
        forward = writer.commit_offsets if config.in_group or config.is_slave else None
        self.skips = SkipReports(engine, clients, forward)
        self.filters = FilterConflicts(engine, clients, pops.wake_group, self.skips)
        self.backlogs = Backlogs(node, reader, clients, popped, self.lite.holds)
        obstacles = Obstacles(
            config, engine, access, self.locks, self.layouts, self.modes, self.filters
        )
        queues = Queues(engine, clients, self.backlogs, pops.count)
        self.watch = ConsumerWatch(config, engine, clients, popped, queues, obstacles)
        self.marks = ReadMarks(config, engine, clients, popped, self.backlogs, writer.report_use)
        self.last_reset: AnsweredReset | None = None
        # By consumer group and client id, while a large request for locks is served.
        self.lock_turns = WeakValueDictionary[tuple[str, str], asyncio.Lock]()
        self.tables: tuple[GroupTable, ...] = (
            self.manager,
            popped,
            self.finished,
            self.layouts,
            self.moments,
            self.marks,
            self.skips,
            self.filters,
            self.lite,
            self.modes,
            self.inherited_retries,
            self._lock_life,
            self.resets,
            Losses(node),
            self.watch,
        )

    def publish(self, event: GroupEvent) -> None:
        """Pass an event to all tables."""
        for table in self.tables:
            table.apply(event)

    def publish_join(self, connection: Connection, event: MemberJoined) -> None:
        """Publish a heartbeat, after the creation of its group."""
        if self.clients.member(event.group, connection):
            self.publish(event)
        else:  # it has left meanwhile, but its "latest" still counts
            self.moments.apply(event)

    def _members_changed(self, change: HeartbeatChange) -> None:
        for event in change.left:
            self.publish(event)
        self.inherited_retries.check(change.changed_groups)

    @override
    def jobs(self) -> Iterable[Job]:
        return [
            (_EXPIRE_S, self.manager.expire),
            (_EXPIRE_S, self.filters.expire),
            (_EXPIRE_S, self.skips.repeat_reports),
            (_EXPIRE_S, self._lock_life.expire),
            (_END_LOCKS_S, self._lock_life.store_ends),
        ]

    @override
    def lead(self, ready: bool) -> None:
        self.publish(LeadershipChanged(ready))

    @override
    async def close(self) -> None:
        for table in self.inherited_retries, self.modes, self.lite, self.layouts, self.marks:
            await table.close()

    # --- changes of operators: each returns when no failover can undo it -----------------------

    @asynccontextmanager
    async def moving(self, offsets: FlatOffsets) -> AsyncIterator[None]:
        """A context in which to store offsets that may be lower than the present ones."""
        await self.layouts.rewind(offsets)
        await self.marks.before_move(offsets)
        async with self.popped.overruled(lambda queue: queue in offsets):
            yield
        for group, topic in {queue[:2] for queue in offsets} if self._watches.names else ():
            self._watches.wake_group(group, topic)

    async def reset(self, offsets: FlatOffsets, *, is_commit: bool = False) -> None:
        """Set offsets; see `OffsetsReset`."""
        await self.skips.prepare_reset(offsets)
        async with self.moving(offsets):
            for some in map(dict, slices(offsets.items(), _STORED_AT_ONCE)):
                try:
                    await self.node.put_offsets(some)
                finally:  # they may be committed despite an error
                    self.publish(OffsetsReset(some, is_commit))
        await self.resets.commit(offsets)

    async def delete_group(self, group: str, *, with_offsets: bool) -> None:
        """Delete a consumer group. Its leases and retries end only together with its offsets.

        They end last, so a failover in between can only repeat messages.
        """
        node, popped = self.node, self.popped
        await self.marks.before_deletion(group)
        if not with_offsets:
            async with popped.without_rows(lambda queue: queue.group == group):
                await node.delete_group(group, clean_offsets=False)
            return
        await self.layouts.rewind_all(group)
        async with popped.overruled(lambda queue: queue.group == group):
            leases = popped.leases_of(lambda queue: queue.group == group)
            retry_ends = self._retry_ends(group)
            if ended_ms := node.query_offset(*ended_row(group)):  # of an earlier deletion
                retry_ends[ended_row(group)] = ended_ms
            await node.delete_group(group, clean_offsets=True)
            # A running member may have stored an offset again, which is past the leased messages.
            moved = {q for q in {one.queue for one in leases} if popped.position(q) is not None}
            if retry_ends and not moved:
                await node.put_offsets(retry_ends)
        await popped.end_leases(one for one in leases if one.queue not in moved)
        await self.end_waiting_retries(group, only_unused=True)

    async def end_waiting_retries(self, group: str, *, only_unused: bool = False) -> None:
        """End a group's delayed retries; `only_unused`: if it is deleted and has no members."""
        retry, delayed = topics.retry_topic(group), self.backlogs.delayed
        await delayed.read_first_part()
        is_in_use = group in self.metadata.groups or self.clients.consumer_ids(group)
        if delayed.may_wait(retry) and not (only_unused and is_in_use):
            delayed.forget(retry)
            await self.node.put_offsets({ended_row(group): self.node.records.store_ms()})

    def _retry_ends(self, group: str) -> FlatOffsets:
        """Return the ends of a group's retry queues, which outlast the group."""
        known = self.metadata.topics
        names = [topics.pop_retry_topic(group, name) for name in self.node.topics_with_rows(group)]
        return {
            (group, name, queue_id): end
            for name in (topics.retry_topic(group), *names)
            if name in known and retry_owners(name, [group], known)
            for queue_id in range(known[name].read_queue_nums)
            if (end := self.reader.max_offset(name, queue_id))
        }

    async def delete_topic(self, topic: str, most_stored: int | None = None) -> None:
        """Delete a topic and its retry topics of pops; then end their leases.

        A retry topic that another group shares stays, and this topic's group skips its messages.

        Raises:
            PeerError: the topic has stored more messages than `most_stored`, so nothing changes.
        """
        known, groups = self.metadata.topics, self.metadata.groups
        names, shared = [topic] if topic in known else [], list[GroupQueue]()
        for group in groups:
            retry = topics.pop_retry_topic(group, topic)
            if retry == topic or retry not in known:
                continue
            if is_needed_by_others(retry, group, groups, known):
                shared += retry_queues(known, group, topic)
            else:
                names.append(retry)
        async with self.popped.overruled(lambda queue: queue.topic in names or queue in shared):
            if most_stored is not None and self._count_stored(topic) > most_stored:
                remark = f"the topic {topic} has got messages since they were counted"
                raise PeerError(ResponseCode.INVALID_PARAMETER, remark)
            leases = set(self.popped.leases_of(lambda queue: queue.topic in names))
            deletion = Deletion(self.node.records.store_ms(), self.engine.end_pos)
            has_left = self.backlogs.has_left
            for name in names:
                # A stopped group may have only a moment, or offsets that are not in the log yet.
                known_here = [
                    Holder(g) for g in self.node.groups_with_rows(name) if not has_left(g, name)
                ]
                holders = dict.fromkeys([*self.clients.holders(name), *known_here])
                await self.node.delete_topic(name, list(holders))
            # Pops were served meanwhile, and a send may have created the topic again.
            gone = set(names) - self.metadata.topics.keys()
            leases.update(self.popped.leases_of(lambda queue: queue.topic in gone))
            for queue in shared:
                await self.popped.discard(queue)
        await self.popped.end_leases(leases)
        if topics.is_retry(topic):
            await self.end_waiting_retries(topic.removeprefix(RETRY_PREFIX), only_unused=True)
        # This comes last, so a deletion that fails drops no message of a topic that remains.
        is_deleted = topic in names and not topics.is_retry(topic)
        await self.end_waiting(topic, deletion if is_deleted else None)

    def _count_stored(self, name: str) -> int:
        """Return how many messages a topic has ever stored, with those that are not committed."""
        topic, pending = self.metadata.topics.get(name), self.node.pending
        pending.flush_now()
        count = max(topic.read_queue_nums, topic.write_queue_nums) if topic else 0
        return sum(pending.next_offset((name, queue_id)) for queue_id in range(count))

    async def end_waiting(self, topic: str, deletion: Deletion | None) -> None:
        """Give up a topic's delayed messages up to a deletion, and its open transactions."""
        if deletion and not self._delivery.delayed.is_idle:
            await store_deletion(self.node, topic, deletion, self._delivery.rules.longest_delay_ms)
        # Otherwise they stay open, because the topic may still be restored.
        if self.engine.gauge.action.unread.waiting.is_mostly_of(topic):
            await self._delivery.transactions.roll_back(topic)
