"""Finds the consumer groups whose unread messages retention removes, or a filling disk soon will.

The messages are counted before their removal: afterwards, consumers move past them at once.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from ledgermq.base import budget
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.backlog import Backlogs, Reading
from ledgermq.broker.consumers.health.facts import QueueFacts
from ledgermq.broker.engine import Engine
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.retention.exemptions import group_holds
from ledgermq.broker.retention.losses import REPORTED_MS, recent_losses, record_loss
from ledgermq.broker.retention.room.holds import Strength
from ledgermq.broker.state.clients import ClientTable
from ledgermq.process.metrics import Sample
from ledgermq.remoting.bodies.health import Cause, Kind
from ledgermq.remoting.bodies.route import DiskState
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import is_broker_group

from .holders import Holders

log = logging.getLogger(__name__)

# Returns how many messages of a queue are removed, from an offset on.
_Count = Callable[[QueueKey, int], Awaitable[int]]
_HOUR_MS: Final = 3_600_000
# A filling disk soon needs the files in this oldest share of the log.
_OLDEST_SHARE: Final = 1 / 4


class RemovedMessages:
    """Counts them while this node leads."""

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        clients: ClientTable[Connection],
        backlogs: Backlogs,
        holders: Holders,
    ) -> None:
        self._config = config
        self._engine = engine
        self._clients = clients
        self._backlogs = backlogs
        self._holders = holders
        # The messages before this log position are counted; their files may still exist.
        self._counted_pos = 0

    async def before_removal(self, pos: int) -> None:
        """Record the losses of a log that will begin at a position; all copies must be made."""
        engine, start_pos = self._engine, self._counted_pos
        is_archived = engine.reader.archive_keeps(pos) and not engine.parcels.catalog.is_used
        if pos <= start_pos or not engine.node.ready or is_archived:
            return
        known: dict[QueueKey, tuple[list[range], list[range]]] = {}

        async def count(key: QueueKey, first: int) -> int:
            if key not in known:
                removed = engine.parcels.removed
                counted = await removed(key, start_pos) if start_pos > engine.begin_pos else []
                known[key] = await removed(key, pos), counted
            return _number(known[key][0], first) - _number(known[key][1], first)

        await self._backlogs.prepare()
        await engine.parcels.catalog.scan()
        await self._record(self._backlogs.groups(), None, count)
        lost: Counter[str] = Counter()
        for part in await self._holders.unclaimed():
            lost[part.key[0]] += await count(part.key, part.first)
            await budget.pause()
        for topic, number in (+lost).items():
            # The log omits a warning that repeats an earlier one, so each names its position.
            text = "retention removes %d messages of %s that nobody has read, before byte %d"
            log.warning(text, number, topic, pos)
        for known_topic in list(engine.metadata.topics.values()):
            await self._backlogs.names.report(known_topic, count, f"before byte {pos}")
        self._counted_pos = pos

    async def before_expiry(self, topic: str, first_offsets: Mapping[int, int]) -> None:
        """Record the losses of a topic whose queues will begin at these offsets."""

        async def count(key: QueueKey, first: int) -> int:
            return first_offsets.get(key[1], 0) - first

        metadata = self._engine.metadata
        groups = [g for g, tables in metadata.offsets.items() if topic in tables]
        groups += metadata.stale_marks.topics.get(topic, ())
        await self._backlogs.prepare()
        await self._record(dict.fromkeys(groups), topic, count)
        if known := metadata.topics.get(topic):
            await self._backlogs.names.report(known, count, f"before offsets {dict(first_offsets)}")

    async def _record(self, groups: Iterable[str], topic: str | None, count: _Count) -> None:
        for group in groups:
            await budget.pause()
            if is_broker_group(group) or self._clients.message_model(group) == "BROADCASTING":
                continue
            lost: Counter[str] = Counter()
            for reading in self._holders.readings(group):
                if topic not in (None, reading.topic):
                    continue
                for queue in await self._backlogs.of_topic(group, reading):
                    if (first := await self._backlogs.first_unread(group, queue)) < queue.end:
                        number = await count(queue.place, first)
                        lost[reading.origin] += min(max(number, 0), queue.lag)
            for name, number in lost.items():
                record_loss(self._engine.node, group, name, number)

    async def samples(self) -> list[Sample]:
        """Return the numbers of recently lost messages, for Prometheus."""
        found: list[Sample] = []
        for group in list(self._engine.metadata.offsets):
            losses = recent_losses(self._engine.node, group).items()
            found += [({"consumer_group": group, "topic": t}, loss.number) for t, loss in losses]
            await budget.pause()
        return found

    def causes(self, group: str) -> Iterator[Cause]:
        """Yield a cause for each topic in which a group has recently lost messages."""
        for topic, loss in recent_losses(self._engine.node, group).items():
            is_finding = self._engine.wall_ms() - loss.finding_ms < REPORTED_MS
            yield Cause(
                kind=Kind.REMOVED_MESSAGES if is_finding else Kind.REMOVED_WHILE_IDLE,
                topic=topic,
                detail=f"{self._config.broker_name} has removed up to {loss.number} unread"
                " messages; fewer if the group filters them",
            )

    async def threat(
        self, group: str, readings: Iterable[Reading], queues: Iterable[QueueFacts]
    ) -> list[Cause]:
        """Return a cause for each queue with unread messages that a filling disk removes next."""
        engine, file_bytes = self._engine, self._config.mapped_file_size_commit_log
        if engine.gauge.state is DiskState.FINE or not self._config.clean_file_forcibly_enable:
            return []
        pos = engine.begin_pos + max(int(engine.gauge.room.log_bytes * _OLDEST_SHARE), file_bytes)
        if pos > engine.end_pos or engine.reader.archive_keeps(pos):
            return []
        if not group_holds(engine.node, group):
            return []
        held = {
            r.topic: self._holders.strength(group, r) for r in readings if self._holders.counts(r)
        }
        hours = min(self._config.file_reserved_hours, 24 * self._config.unread_reserved_days)
        detail, found = f"{engine.gauge.use.ratio:.0%} of the disk is used", []
        for queue in (q for q in queues if q.waiting_ms and q.topic in held):
            strength = held[queue.topic]
            is_young = engine.wall_ms() - queue.waiting_ms < hours * _HOUR_MS
            is_again = queue.head < self._holders.read_before(group, queue.place)
            if strength is Strength.KEPT or (strength and is_young and not is_again):
                continue
            await budget.pause()
            following = await engine.reader.queue(*queue.place).first_offset_from(pos)
            if await self._backlogs.first_unread(group, queue) < following:
                found.append(Cause(topic=queue.topic, queue_ids=[queue.queue_id], detail=detail))
        return found


def _number(removed: Sequence[range], first: int) -> int:
    return sum(len(range(max(some.start, first), some.stop)) for some in removed)
