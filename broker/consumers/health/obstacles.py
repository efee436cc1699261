"""Finds the settings, locks, cuts, full disks and retention times that hinder a consumer group."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ledgermq.base import budget
from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.filter_conflicts import STARTING_MS, FilterConflicts
from ledgermq.broker.consumers.queue_modes import QueueModes
from ledgermq.broker.engine import Engine
from ledgermq.broker.layout.service import Layouts
from ledgermq.broker.log.room import Append
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.broker.state.order_locks import OrderLocks
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.bodies.health import Cause
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.names import PERM_READ

from .facts import CONFIRM, Now, Obstacle, QueueFacts

_HOUR_MS: Final = 3_600_000


class Obstacles:
    """Reads them from the broker's state."""

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        access: Access,
        locks: OrderLocks,
        layouts: Layouts,
        modes: QueueModes,
        filters: FilterConflicts,
    ) -> None:
        self._config = config
        self._metadata = engine.metadata
        self._node = engine.node
        self._gauge = engine.gauge
        self._locks = locks
        self._layouts = layouts
        self._modes = modes
        self._filters = filters
        self._guard = access.guard

    def rejected_groups(self) -> list[str]:
        """Return the groups that `rejection` may know; they need not exist."""
        return list(self._guard.rejections) if self._guard else []

    def has_rejected(self, group: str) -> bool:
        """Return whether a group is among the `rejected_groups`, or has `rejected_pulls`."""
        is_guarded = self._guard is not None and group in self._guard.rejections
        return is_guarded or bool(self.rejected_pulls(group))

    def rejected_pulls(self, group: str) -> str:
        """Return why a group by key rejects the pulls of a member; "" if it does not."""
        return self._modes.rejection(group)

    def skipped(self, group: str) -> list[Cause]:
        """Return a cause for each topic in which a member has skipped what another one wanted."""
        names = self._node.topics_with_rows(group)
        found = ((topic, self._filters.skips.since_ms(group, topic)) for topic in names)
        return [Cause(topic=topic, since_ms=since_ms) for topic, since_ms in found if since_ms]

    def rejection(self, group: str, now: Now) -> str:
        """Return why the access guard keeps rejecting a group's clients; "" if it does not."""
        found = self._guard.rejections.current(group, now.ms) if self._guard else None
        lasts = found is not None and found.last_ms - found.first_ms >= CONFIRM * now.round_ms
        return found.remark if found and lasts else ""

    async def of(
        self, group: str, queues: Iterable[QueueFacts], members: list[str]
    ) -> dict[tuple[str, int], Obstacle]:
        """Return the obstacles of stalled queues, by their places."""
        found, cuts = {}, {}
        is_short = bool(self._gauge.refusal(Append.SEND))
        disk = f"{self._gauge.use.ratio:.0%} of the disk is used" if is_short else ""
        for queue in queues:
            await budget.pause()
            topic, queue_id = queue.place
            limit = self._layouts.pull_limit(group, topic, queue_id)
            is_at_cut = limit is not None and queue.head >= limit
            if is_at_cut and topic not in cuts:
                cuts[topic] = await self._cut(group, topic)
            key = MessageQueue(broker_name=self._config.broker_name, topic=topic, queue_id=queue_id)
            cut = cuts[topic] if is_at_cut else ""
            waits = self._filters.is_waiting(GroupQueue(group, *queue.place), queue.head)
            found[queue.place] = Obstacle(
                self._denial(group, topic),
                cut,
                self._locks.holder(group, key, members),
                disk,
                waits and (self._starting(group, topic) or True),
            )
        return found

    def _starting(self, group: str, topic: str) -> str:
        if not (starting := self._filters.starting_members(group, topic)):
            return ""
        return (
            f"{starting[0]} has not asked for a message yet; its filter counts for its first"
            f" {STARTING_MS // 60_000} minutes. Close it if it is no worker"
        )

    async def _cut(self, group: str, topic: str) -> str:
        with suppress(LedgerMQError):
            for hold in await self._layouts.holds(topic, [group]):
                return hold.describe()
        return ""

    def _denial(self, group: str, topic: str) -> str:
        metadata = self._metadata
        if not self._config.broker_permission & PERM_READ:
            return f"the broker has brokerPermission={self._config.broker_permission}"
        if group in metadata.groups and not metadata.groups[group].consume_enable:
            return "the consumer group has consumeEnable=false"
        if topic in metadata.topics and not metadata.topics[topic].perm & PERM_READ:
            return f"the topic has the permission {metadata.topics[topic].perm}"
        if metadata.forbidden.get(group, {}).get(topic, 0) & PERM_READ:
            return "forbiddenTable in subscriptionGroup.json names the consumer group and the topic"
        return ""

    def kept_ms(self, group: str, topic: str) -> int | None:
        """Return how long the messages that a group has not read are kept; None: for ever."""
        metadata, config = self._metadata, self._config
        settings = metadata.topics.get(topic)
        if settings is None or settings.attributes.get(KEEP_UNREAD_FOR) == group:
            return None
        own = metadata.expiry.hours(topic)
        if metadata.archive is not None:
            return (own or config.tiered_store_file_reserved_hours) * _HOUR_MS
        held = max(config.file_reserved_hours, 24 * config.unread_reserved_days)
        return min(own or held, held) * _HOUR_MS
