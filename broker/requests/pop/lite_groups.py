"""What the leader keeps for lite consumer groups: their subscribers, and the expiry of names."""

import asyncio
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.override import override
from ledgermq.broker.delivery.invisible import GroupQueue
from ledgermq.broker.delivery.keys.subscribers import KEPT_CLAIMS, KEPT_MS, Subscriber, Subscribers
from ledgermq.broker.delivery.keys.table import KeyTable
from ledgermq.broker.delivery.popped import PoppedMessages
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.state.parts.base import slices
from ledgermq.broker.state.parts.claims import ClaimsDelete

from .waiting_pops import ANY_QUEUE, WaitingPops

_SWEEP_S: Final = 10.0
# Rows or subscribers that one step of a sweep visits.
_SLICE: Final = 500


class LiteGroups(LeaderTask):
    """Chooses the keys of a subscriber, and wakes its pops."""

    def __init__(
        self, node: BrokerNode, reader: MessageReader, popped: PoppedMessages, pops: WaitingPops
    ) -> None:
        super().__init__()
        self.subscribers = Subscribers()
        self._node = node
        self._metadata = node.metadata
        self._reader = reader
        self._popped = popped
        self._pops = pops
        # The consumer groups and names whose start is being searched.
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
    def paused(self, group: str, name: str) -> Iterator[None]:
        """A context in which no subscriber gets a name."""
        self._paused[group, name] += 1
        try:
            yield
        finally:
            self._paused[group, name] -= 1
            if not self._paused[group, name]:
                del self._paused[group, name]
            self.wake(self.subscribers.of(group, [name]))

    @override
    def lead(self, ready: bool) -> None:
        self.subscribers = Subscribers()
        super().lead(ready)

    @override
    async def _run(self) -> None:
        restored_ms = mono_ms() + KEPT_MS  # by then all subscribers have restored their names
        while True:
            await asyncio.sleep(_SWEEP_S)
            with suppress(PeerError):  # a failed read or append; the next sweep repeats it
                if mono_ms() > restored_ms:
                    await self.trim_claims()
                await self.sweep()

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
        """Forget the subscribers that have left, and drop the rows of expired names."""
        for name, own in list(self.subscribers.all.items()):
            is_gone = mono_ms() - own.seen_ms > KEPT_MS or not self.has_subscribers(own.group)
            if is_gone and self.subscribers.all.get(name) is own:
                self.subscribers.forget(*name)
            await budget.pause()
        for queue in self._popped.keys.queues():
            await budget.pause()
            table = self._popped.keys.table(queue)
            if table is not None and (expiration_ms := self.expiration_ms(queue)):
                oldest_ms = await self._scanned_ms(queue, table) - expiration_ms
                await self._expire(queue, table, list(table.ready), oldest_ms)

    async def _scanned_ms(self, queue: GroupQueue, table: KeyTable) -> int:
        """Return the time up to which the rows have all messages; now, if the rows are full."""
        now_ms = self._popped.now_ms()
        if queue in self._popped.keys.full or table.cursor >= self._reader.max_offset(*queue[1:]):
            return now_ms
        return await self._reader.store_time_at(*queue[1:], table.cursor) or 0

    async def _expire(
        self, queue: GroupQueue, table: KeyTable, names: Sequence[str], oldest_ms: int
    ) -> None:
        keys = self._popped.keys
        for start in range(0, len(names), _SLICE):
            some = names[start : start + _SLICE]
            if keys.table(queue) is table and table.drop_idle(some, oldest_ms):
                keys.store(queue, table)
            await budget.pause()
