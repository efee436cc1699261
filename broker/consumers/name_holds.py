"""Which unread messages a lite consumer group holds against retention.

A name holds its messages while it has a subscriber, or if its topic has `hold.unread=true`.
Subscribers are only in the leader's memory. So the leader stores the time of the oldest message
that they await, and the next leader holds all names from that time on, until they have returned.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, override
from zlib import crc32

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.delivery.pop.keys.parked import ParkedRows
from ledgermq.broker.delivery.pop.keys.subscribers import KEPT_MS, Subscribers
from ledgermq.broker.delivery.pop.keys.table import KeyTable
from ledgermq.broker.delivery.pop.popped import PoppedMessages
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.retention.exemptions import group_holds
from ledgermq.broker.state.hidden_rows import AWAITED_MS_ID, KEYS_USED, SUBSCRIBERS_HASH_ID
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.broker.state.parts.base import slices
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.names import HOLD_UNREAD

log = logging.getLogger(__name__)

# The pause between two rounds; at least so many times as long as the last one has taken.
_ROUND_S, _PAUSE_FACTOR = 1.0, 50
# Rows, names or subscribers of one step.
_SLICE: Final = 128


def holds_all_names(topic: TopicConfig) -> bool:
    """Whether the names of a lite topic hold their messages without a subscriber too."""
    return topic.attributes.get(HOLD_UNREAD) == "true"


class NameHolds(LeaderTask):
    """Finds the first held message of a queue, and stores it for the next leader."""

    def __init__(
        self,
        node: BrokerNode,
        reader: MessageReader,
        popped: PoppedMessages,
        subscribers: Callable[[], Subscribers],
    ) -> None:
        super().__init__()
        self._node = node
        self._metadata = node.metadata
        self._reader = reader
        self._popped = popped
        self._subscribers = subscribers
        # The subscribers of an earlier leader may return until then; those of these groups have.
        self._returning_ms = 0
        self._returned: set[str] = set()

    @override
    def lead(self, ready: bool) -> None:
        self._returning_ms, self._returned = mono_ms() + KEPT_MS, set()
        super().lead(ready)

    # --- for retention ----------------------------------------------------------------------------

    async def first_held(self, queue: GroupQueue) -> int | None:
        """Return the offset of the first held message; None unless a lite group has rows there.

        The names behind the cursor are not known yet, so all those messages are held.
        """
        group, topic = self._metadata.groups.get(queue.group), self._metadata.topics.get(queue[1])
        if not (group and group.lite_topic and topic and (table := self._popped.keys.table(queue))):
            return None
        first = table.cursor
        holds_all = holds_all_names(topic) or not group.has_subscribers
        all_from = 0 if holds_all else await self._inherited(queue, first)
        # Parked rows come first, because a pop may unpark one during a pause.
        if parked := table.parked:
            first = min(first, max(parked.floor, all_from))
            first = await self._first_parked(queue.group, parked, first)
        return await self._first_row(queue, table, all_from, first)

    async def report(
        self, topic: TopicConfig, count: Callable[[QueueKey, int], Awaitable[int]], where: str
    ) -> None:
        """Log the messages without a subscriber that retention removes, if the topic is a lite one.

        Ended sessions are normal, so they are no finding.

        Args:
            count: returns how many messages of a queue are removed, from an offset on.
            where: the place of the removal; the log omits a warning that repeats an earlier one.
        """
        await budget.pause()
        if not topic.is_lite or HOLD_UNREAD in topic.attributes:
            return
        name, lost = topic.topic_name, Counter[str]()
        groups = [group for group in self._node.groups_with_rows(name) if self._reads(group, name)]
        for key in ((name, queue_id) for queue_id in range(self._reader.stored_queues(topic))):
            if not groups:
                begin = self._reader.known_first_offset(*key)
                lost["any consumer group"] += max(await count(key, begin), 0)
            for queue in (GroupQueue(g, *key) for g in groups if group_holds(self._node, g)):
                table, held = self._popped.keys.table(queue), await self.first_held(queue)
                if table is not None and held is not None:
                    unread = table.count + (table.parked.count if table.parked else 0)
                    number = await count(key, table.floor) - max(await count(key, held), 0)
                    lost[f"consumer group {queue.group}"] += min(max(number, 0), unread)
            await budget.pause()
        for group, number in (+lost).items():
            log.warning(
                "retention removes up to %d unread messages of %s, %s, because their names have no"
                " subscriber in %s. The topic's attribute %s=true holds such messages",
                *(number, name, where, group, HOLD_UNREAD),
            )

    def _reads(self, group: str, topic: str) -> bool:
        return group in self._metadata.groups and bool(self._node.query_offsets(group, topic))

    async def _inherited(self, queue: GroupQueue, cursor: int) -> int:
        """Return the offset from which the subscribers of an earlier leader may await any name."""
        awaited_ms = self._node.query_offset(queue.group, queue.topic, AWAITED_MS_ID)
        if not (awaited_ms and self._awaits_return(queue.group)):
            return cursor
        with suppress(PeerError):  # without the archive, all names count
            return await self._reader.offset_by_time(*queue[1:], awaited_ms, upper=False)
        return 0

    def _awaits_return(self, group: str) -> bool:
        return mono_ms() < self._returning_ms and group not in self._returned

    async def _first_parked(self, group: str, parked: ParkedRows, first: int) -> int:
        """Lower `first` for the names that were parked before their subscription."""
        for some in slices(list(self._subscribers().all.values()), _SLICE):
            for own in (own for own in some if own.group == group):
                for names in slices(list(own.unchecked.get(parked, own.names)), _SLICE):
                    rows = map(parked.get, own.names.intersection(names))
                    first = min([first, *(row.first for row in rows if row)])
                    await budget.pause()
            await budget.pause()
        return first

    async def _first_row(
        self, queue: GroupQueue, table: KeyTable, all_from: int, first: int
    ) -> int:
        """Lower `first` for the oldest row that has a subscriber, or begins at `all_from`."""
        begin, subscribers = self._reader.known_first_offset(*queue[1:]), self._subscribers()
        for some in slices(table.firsts(), _SLICE):
            for offset, name in some:
                is_stored = (row := table.rows.get(name)) is None or row.last >= begin
                if is_stored and (offset >= all_from or subscribers.of(queue.group, [name])):
                    return min(offset, first)
            await budget.pause()
        return first

    # --- for the next leader ----------------------------------------------------------------------

    @override
    async def _run(self) -> None:
        took_ms, version, groups = 0, -1, list[str]()
        while True:
            await asyncio.sleep(max(_ROUND_S, _PAUSE_FACTOR * took_ms / 1000))
            if self._metadata.offset(*KEYS_USED) is None or not self._popped.is_ready:
                continue
            start_ms = mono_ms()
            if version != self._metadata.settings_changes:
                version, known = self._metadata.settings_changes, self._metadata.groups.values()
                found = await budget.gather(g.has_subscribers and g.group_name for g in list(known))
                groups = [name for name in found if name]
            with suppress(PeerError):  # a failed read; the next round repeats it
                await self._store(groups)
            took_ms = mono_ms() - start_ms

    async def _store(self, groups: list[str]) -> None:
        """Store who subscribes in these consumer groups, and the oldest message that they await."""
        hashes = dict.fromkeys(groups, 0)
        for some in slices(list(self._subscribers().all.values()), _SLICE):
            for own in (own for own in some if own.names and own.group in hashes):
                hashes[own.group] += crc32(own.client_id.encode()) + 1
            await budget.pause()
        for group in groups:
            settings = self._metadata.groups.get(group)
            if topic := settings and self._metadata.topics.get(settings.lite_topic):
                await self._store_group(group, topic, hashes[group])
            await budget.pause()

    async def _store_group(self, group: str, topic: TopicConfig, present: int) -> None:
        node, name = self._node, topic.topic_name
        stored = node.query_offset(group, name, SUBSCRIBERS_HASH_ID) or 0
        if stored in (0, present):
            self._returned.add(group)
        subscribers = stored if self._awaits_return(group) else present
        if not (subscribers or stored):
            return
        awaited_ms = await self._awaited_ms(group, topic) if subscribers else 0
        if node.ready and group in self._metadata.groups and name in self._metadata.topics:
            rows = {AWAITED_MS_ID: awaited_ms, SUBSCRIBERS_HASH_ID: subscribers}
            node.commit_offsets(group, name, rows)
            node.flush_offsets_of(group)

    async def _awaited_ms(self, group: str, topic: TopicConfig) -> int:
        """Return the store time of the oldest held message, or else that of the newest message."""
        held, newest_ms = list[int](), 1
        for queue_id in range(topic.read_queue_nums):
            queue = GroupQueue(group, topic.topic_name, queue_id)
            end = self._reader.max_offset(*queue[1:])
            if (first := await self.first_held(queue)) is None:
                first = self._popped.position(queue) or 0
            first = max(first, self._reader.known_first_offset(*queue[1:]))
            stored_ms = end and await self._reader.store_time_at(*queue[1:], min(first, end - 1))
            if first < end:
                held.append(stored_ms or 1)
            newest_ms = max(newest_ms, stored_ms or 1)
            await budget.pause()
        return min(held, default=newest_ms)
