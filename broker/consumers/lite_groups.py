"""What the leader keeps for lite consumer groups: their subscribers, and the expiry of names."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Final, assert_never, override

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.delivery.pop.keys.rows import key_of
from ledgermq.broker.delivery.pop.keys.subscribers import (
    KEPT_CLAIMS,
    KEPT_MS,
    Subscriber,
    Subscribers,
)
from ledgermq.broker.delivery.pop.keys.table import KeyTable
from ledgermq.broker.delivery.services import DeliveryServices
from ledgermq.broker.layout.service import Layouts
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.log.room import Append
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
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.broker.state.parts.base import slices
from ledgermq.broker.state.parts.claims import ClaimsDelete
from ledgermq.remoting.message import decode_properties

from .name_holds import NameHolds
from .name_parking import NameParking
from .waiting_pops import ANY_QUEUE, WaitingPops

# The pause between two sweeps; at least so many times as long as the last one has taken.
_SWEEP_S, _PAUSE_FACTOR = 10.0, 4
# Rows or messages that one step of a sweep visits.
_SLICE: Final = 500


class LiteGroups(LeaderTask):
    """Chooses the keys of a subscriber, and wakes its pops."""

    def __init__(
        self,
        node: BrokerNode,
        reader: MessageReader,
        delivery: DeliveryServices,
        pops: WaitingPops,
        layouts: Layouts,
    ) -> None:
        super().__init__()
        self.subscribers = Subscribers()
        self.parking = NameParking(node, reader, delivery, layouts, self.is_wanted)
        self.holds = NameHolds(node, reader, delivery.popped, lambda: self.subscribers)
        self._node = node
        self._metadata = node.metadata
        self._reader = reader
        self._popped = delivery.popped
        self._queues = delivery.pop_queues
        self._pops = pops
        # The consumer groups and names whose start is being searched, or whose claim is written.
        self._paused: Counter[tuple[str, str]] = Counter()

    def has_subscribers(self, group: str) -> bool:
        """Whether a consumer group gets only the names to which its clients subscribe."""
        settings = self._metadata.groups.get(group)
        return settings is not None and settings.has_subscribers

    def is_wanted(self, group: str, key: str) -> bool:
        """Whether a key is not a name without a subscriber."""
        return not self.has_subscribers(group) or bool(self.subscribers.of(group, [key]))

    def expiration_ms(self, queue: GroupQueue) -> int:
        """Return how long a name of a group lasts without a new message; 0: for ever."""
        topic = self._metadata.topics.get(queue.topic)
        return topic.lite_expiration_ms if topic and self.has_subscribers(queue.group) else 0

    def ready_for(self, own: Subscriber, queue: GroupQueue, table: KeyTable) -> list[str]:
        """Return the ready keys of a subscriber in the order of their turns.

        A name that seems to have expired waits: the scan may still find a later message.
        """
        keys = table.ready.keys() & own.names
        if keys and self._paused:
            keys = {key for key in keys if (queue.group, key) not in self._paused}
        if keys and (expiration_ms := self.expiration_ms(queue)):
            oldest_ms = self._popped.now_ms() - expiration_ms
            keys = {key for key in keys if table.rows[key].stored_ms >= oldest_ms}
        return sorted(keys, key=table.ready.__getitem__)

    def wake(self, subscribers: Collection[Subscriber], queue_id: int = ANY_QUEUE) -> None:
        """Run the pops of subscribers that wait for a queue; by default for any."""
        for own in subscribers:
            for pop in list(own.pops):
                if pop.queue and (queue_id == ANY_QUEUE or pop.queue[1] in {queue_id, ANY_QUEUE}):
                    self._pops.remove(pop)
                    pop.wake(False)

    @contextmanager
    def paused(self, group: str, names: Collection[str]) -> Iterator[None]:
        """A context in which no subscriber gets these names."""
        self._paused.update((group, name) for name in names)
        try:
            yield
        finally:
            for name in names:
                self._paused[group, name] -= 1
                if not self._paused[group, name]:
                    del self._paused[group, name]
            self.wake(self.subscribers.of(group, names))

    def is_free(self, group: str, name: str) -> bool:
        """Whether an exclusive name has no owner, nor one that is about to add or restore it."""
        is_expected = (group, name) in self._paused or (group, name) in self.subscribers.awaited
        return not (is_expected or self.subscribers.of(group, [name]))

    def apply(self, event: GroupEvent) -> None:
        """Subscribers outlast their connections; `sweep` forgets those of a deleted group."""
        match event:
            case LeadershipChanged(ready):
                self.lead(ready)
            case (
                MemberJoined()
                | MemberLeft()
                | OffsetsReset()
                | GroupDeleted()
                | TopicChanged()
                | TopicDeleted()
            ):
                pass
            case _:
                assert_never(event)

    @override
    def lead(self, ready: bool) -> None:
        self.subscribers = Subscribers()
        if ready:
            self.subscribers.awaited = self._metadata.claims.copy()
        self.parking.lead(ready)
        self.holds.lead(ready)
        super().lead(ready)

    @override
    async def close(self) -> None:
        await self.parking.close()
        await self.holds.close()
        await super().close()

    @override
    async def _run(self) -> None:
        restored_ms = mono_ms() + KEPT_MS  # by then all subscribers have restored their names
        took_ms = 0
        while True:
            await asyncio.sleep(max(_SWEEP_S, _PAUSE_FACTOR * took_ms / 1000))
            start_ms = mono_ms()
            with suppress(PeerError):  # a failed read or append; the next sweep repeats it
                if mono_ms() > restored_ms:
                    self.subscribers.awaited.clear()
                    await self.trim_claims()
                if not self._node.gauge.refusal(Append.NOTE):
                    await self.sweep()
            took_ms = mono_ms() - start_ms

    async def trim_claims(self) -> None:
        """Forget the oldest claims without a subscriber while there are too many."""
        if len(self._metadata.claims) <= KEPT_CLAIMS:
            return
        for some in slices(self._metadata.claims.copy().items()):
            if (excess := len(self._metadata.claims) - KEPT_CLAIMS) <= 0:
                return
            idle = [(g, name, one) for (g, name), one in some if not self.subscribers.of(g, [name])]
            if idle:
                await self._node.change(ClaimsDelete(idle[:excess]))
            await budget.pause()

    async def sweep(self) -> None:
        """Forget the subscribers that have left, drop expired names, and park unread ones."""
        for name, own in list(self.subscribers.all.items()):
            is_gone = mono_ms() - own.seen_ms > KEPT_MS or not self.has_subscribers(own.group)
            if is_gone and self.subscribers.all.get(name) is own:
                self.subscribers.forget(*name)
            own.forget_changes(mono_ms())
            await budget.pause()
        for queue in self._popped.keys.queues():
            await budget.pause()
            table = self._popped.keys.table(queue)
            if table is None or not self._popped.is_ready:
                continue
            if expiration_ms := self.expiration_ms(queue):
                await self._expire(queue, table, expiration_ms)
            await self.parking.sweep(queue, table, expiration_ms)
        if self._popped.is_ready:
            await self._popped.keys.write_parked_again()

    async def _expire(self, queue: GroupQueue, table: KeyTable, expiration_ms: int) -> None:
        keys, cursor = self._popped.keys, table.cursor
        async for known_ms in self._known_times(queue, table, expiration_ms):
            for names in slices(list(table.ready), _SLICE):
                # A look ahead may have passed the messages of a newer row.
                old = (n for n in names if (row := table.rows.get(n)) and row.first < cursor)
                if keys.table(queue) is table and table.drop_idle(old, known_ms - expiration_ms):
                    keys.store(queue, table)
                await budget.pause()

    async def _known_times(
        self, queue: GroupQueue, table: KeyTable, expiration_ms: int
    ) -> AsyncIterator[int]:
        """Yield times up to which the rows know all messages of their names.

        At the limit of rows the cursor waits for names to expire, so this looks ahead of it.
        """
        keys, now_ms = self._popped.keys, self._popped.now_ms()
        offset, end = table.cursor, self._reader.max_offset(*queue[1:])
        if offset < end:
            yield (known_ms := await self._reader.store_time_at(*queue[1:], offset) or 0)
            if all(row.stored_ms >= now_ms - expiration_ms for row in table.rows.values()):
                return
        while offset < end:
            if keys.room(queue) > 0:
                return
            found = await self._queues.read_from(queue[1:], offset, _SLICE)
            if not found or keys.table(queue) is not table:
                return
            names = (key_of(decode_properties(one.message.properties)) for one in found)
            times = [one.store_ms for one in found]
            if table.look_ahead(zip(names, times, strict=True), expiration_ms):
                keys.store(queue, table)
            offset = found[-1].offset + 1
            if times[-1] > known_ms + expiration_ms:
                yield (known_ms := times[-1])
            await budget.pause()
        yield now_ms
