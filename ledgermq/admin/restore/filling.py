"""Carries out the plan of a restore. Each step reads the cluster, and does what is missing.

The topic `is_restoring` until it is complete: nobody else uses it, and a repeated command knows.
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from ledgermq.admin.cluster.facts import Broker
from ledgermq.base.clock import wall_ms
from ledgermq.base.tasks import cancel_all, gather, start_task
from ledgermq.broker.archive.past_topic import PastTopic
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.client.admin.failover import despite_failover
from ledgermq.client.admin.groups import group_table
from ledgermq.client.admin.layouts import change_layout, layout_at
from ledgermq.client.admin.session import Session
from ledgermq.remoting.bodies.registration import RESTORING, TopicConfig

from . import target as requests
from .plan import Plan, Queue
from .target import Target


@dataclass(slots=True)
class Filling:
    """One run.

    Attributes:
        target: the restored topic.
        plan: its queues and cuts.
        sources: the archived topic, by broker name.
        settings: what the topic gets at each of these groups, besides the numbers of queues.
        brokers: all running groups, by name.
        done: archived queue -> number of its messages that the restored topic has.
    """

    session: Session
    target: Target
    plan: Plan
    sources: Mapping[str, PastTopic]
    settings: Mapping[str, TopicConfig]
    brokers: Mapping[str, Broker]
    done: dict[Queue, int] = field(default_factory=dict)
    _known: dict[str, TopicConfig] = field(default_factory=dict)

    async def inspect(self) -> bool:
        """Find out what an earlier run has restored; return whether only `open` remains to do.

        Raises:
            AdminError: the topic holds other messages. Nothing was changed.
        """
        plan, target = self.plan, self.target
        found = {name: await target.settings(name) for name in self.brokers}
        self._known = {name: settings for name, settings in found.items() if settings}
        # Not `is_restoring`: 0.2.0 marks its unfinished restores only by the permission.
        closed = {name for name, settings in self._known.items() if not settings.perm}
        if closed:
            await asyncio.sleep(requests.IN_FLIGHT_S)
        ends = {
            Queue(name, queue_id): end
            for name in self._known
            for queue_id, end in enumerate(await target.ends(name, settled=name in closed))
            if end
        }
        counts = plan.counts
        self.done = {q: min(ends.get(place, 0), counts[q]) for q, place in plan.places.items()}
        is_complete = self.done == counts
        wanted = {plan.places[queue]: count for queue, count in counts.items()}
        for place, end in ends.items():
            is_open = place.broker not in closed
            # Between the opening of two groups, producers may have sent to the first.
            may_be_longer = is_open and is_complete and bool(closed)
            if (is_open and not is_complete) or (end > wanted.get(place, 0) and not may_be_longer):
                raise target.has_others(place)
        await self._check_last_messages()
        return is_complete and bool(ends) and closed != self._known.keys()

    async def _check_last_messages(self) -> None:
        """Another message anywhere in a queue would have moved the last one."""
        for name, source in self.sources.items():
            counts = {q: count for q, count in self.done.items() if q.broker == name and count}
            last = await source.at(
                {q.queue_id: self.plan.offsets[q][n - 1] for q, n in counts.items()}
            )
            for queue, count in counts.items():
                place = self.plan.places[queue]
                await self.target.require_copy(place, count - 1, last[queue.queue_id])

    async def create(self) -> None:
        """Create the topic, or close the empty one. Without priorities, each send has its queue."""
        for name in self._groups():
            closed = replace(self._settings(name), perm=0, attributes={RESTORING: str(wall_ms())})
            await self.target.put_settings(name, closed, {})

    def _groups(self) -> list[str]:
        return sorted(self.plan.reads.keys() | self._known.keys())

    def _settings(self, name: str) -> TopicConfig:
        """A group that only has the empty topic keeps it, without write queues."""
        settings = self.settings.get(name) or self.settings[min(self.settings)]
        known = self._known.get(name)
        reads = max(self.plan.reads.get(name, 0), known.read_queue_nums if known else 0)
        writes = self.plan.writes.get(name, 0)
        return replace(settings, read_queue_nums=max(reads, writes), write_queue_nums=writes)

    async def fill(self, on_progress: Callable[[int, int], None]) -> None:
        """Send the missing messages, and make each cut when the messages before it are stored."""
        counts = self.plan.counts

        def report() -> None:
            on_progress(sum(self.done.values()), sum(counts.values()))

        for ends in self.plan.cuts:
            await self._send_up_to(ends, report)
            if self.done == ends:
                await despite_failover(self._cut)
        await self._send_up_to(counts, report)
        wanted = {self.plan.places[queue]: count for queue, count in counts.items()}
        for name in self._groups():
            for queue_id, end in enumerate(await self.target.ends(name, settled=True)):
                if end != wanted.get(Queue(name, queue_id), 0):
                    raise self.target.has_others(Queue(name, queue_id))

    async def _send_up_to(self, ends: Mapping[Queue, int], report: Callable[[], None]) -> None:
        async def send(name: str, source: PastTopic) -> None:
            own = (queue for queue in ends if queue.broker == name)
            wanted = {q.queue_id: self.plan.offsets[q][self.done[q] : ends[q]] for q in own}
            async for found in source.messages(wanted):
                await _together(self._append(Queue(name, q), some) for q, some in found.items())
                report()

        await _together(send(name, source) for name, source in self.sources.items())

    async def _append(self, queue: Queue, messages: list[OutgoingRecord]) -> None:
        place = self.plan.places[queue]
        max_bytes = int(self.brokers[place.broker].config["maxMessageSize"])
        await self.target.append(place, self.done[queue], messages, max_bytes)
        self.done[queue] += len(messages)

    async def _cut(self) -> None:
        """Make a cut at the present ends of the queues, unless an earlier run has made it."""
        topic, queues = self.target.topic, {n: self.plan.writes.get(n, 0) for n in self._groups()}
        layouts = [await layout_at(self.session, topic, name) for name in queues]
        recorded = {
            Queue(name, queue_id): end
            for cut in max(layouts, key=lambda layout: layout.number).cuts[-1:]
            for name, ends in cut.ends.items()
            for queue_id, end in enumerate(ends)
            if end
        }
        is_made = recorded == {self.plan.places[q]: n for q, n in self.done.items() if n}
        # In any case this waits until a change in progress is finished.
        await change_layout(self.session, topic, queues, is_strict=False, always_cut=not is_made)

    async def put_offsets(
        self, offsets: Mapping[str, Mapping[Queue, int]], others: Collection[str]
    ) -> None:
        """Store consumer group -> archived queue -> offset; in other queues a group starts at 0.

        So do the `others` among the consumer groups, where they still exist.
        """
        existing = await despite_failover(lambda: self.session.at_leaders(group_table))
        for group in sorted({*offsets, *others}):
            for queue, place in self.plan.places.items():
                if group in offsets or group in existing.get(place.broker, ()):
                    offset = self.plan.restored_offset(queue, offsets.get(group, {}).get(queue, 0))
                    await self.target.put_offset(group, place, offset)

    async def open(self) -> None:
        """Give the topic its permission and attributes, where it does not have them yet."""
        for name in self._groups():
            known = await self.target.settings(name)
            if known is None or not known.perm:
                await self.target.put_settings(name, self._settings(name), self.plan.writes)


async def _together(steps: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run steps concurrently; the first error cancels the others."""
    tasks = [start_task(step) for step in steps]
    try:
        await gather(*tasks)
    finally:
        await cancel_all(*tasks)
