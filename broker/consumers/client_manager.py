"""Notifies the members of groups that have changed, and creates groups that clients name."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import assert_never

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable, HeartbeatChange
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
from ledgermq.broker.state.parts.base import SLICE
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.client import NotifyConsumerIdsChangedRequest

from .group_creation import find_or_create

log = logging.getLogger(__name__)

# Members are notified at most once in this time. When a thousand consumers leave at once, notifying
# the others of each would occupy the event loop for seconds.
_NOTIFY_S = 0.05


@dataclass(slots=True)
class ClientManager:
    """Applies the changes of the client table: notifications, new groups, closed connections.

    Attributes:
        changed_groups: the consumer groups whose members are notified next.
        on_change: called with each change of the client table.
    """

    clients: ClientTable[Connection]
    node: BrokerNode
    config: BrokerConfig
    on_change: Callable[[HeartbeatChange], None]
    now_ms: Callable[[], int] = mono_ms
    changed_groups: dict[str, None] = field(default_factory=dict)

    def apply(self, event: GroupEvent) -> None:
        """Members end only with their connections; a deleted topic gives them stale marks."""
        match event:
            case GroupDeleted(group):
                self.node.stale_offsets.group_deleted(group)
            case TopicDeleted(topic):
                # Without the log, no other node would learn that a member has begun a queue.
                holders = self.clients.holders(topic)
                marked = (one for one in holders if self.node.ready or not one.client_id)
                self.node.stale_offsets.topic_deleted(topic, marked)
            case (
                MemberJoined()
                | MemberLeft()
                | OffsetsReset()
                | TopicChanged()
                | LeadershipChanged()
            ):
                pass
            case _:
                assert_never(event)

    def connection_closed(self, connection: Connection) -> None:
        """Remove a client; call it when a connection of the broker's listener has closed."""
        self.notify(self.clients.connection_closed(connection))

    def expire(self) -> None:
        """Disconnect clients without a recent heartbeat; call it about every 10 s."""
        self._expire(self.clients.group_names())

    def _expire(self, groups: list[str]) -> None:
        timeout_ms = self.config.channel_expired_timeout_ms
        change, silent = self.clients.expire(self.now_ms(), timeout_ms, groups[-SLICE:])
        del groups[-SLICE:]
        if groups:
            asyncio.get_running_loop().call_soon(self._expire, groups)
        for connection in silent:
            connection.close(f"no heartbeat from {connection.remote} for {timeout_ms} ms")
        self.notify(change)

    def notify(self, change: HeartbeatChange) -> None:
        """Schedule a rebalance notification to all members of the changed consumer groups."""
        self.on_change(change)
        for group in filter(self.may_notify, change.changed_groups):
            if not self.changed_groups:
                asyncio.get_running_loop().call_later(_NOTIFY_S, self._notify_members)
            self.changed_groups[group] = None

    def may_notify(self, group: str) -> bool:
        """Whether the broker's and the consumer group's settings allow notifications."""
        settings = topics.find_group(self.node.metadata.groups, group)
        is_allowed = settings is None or settings.notify_consumer_ids_changed_enable
        return is_allowed and self.config.notify_consumer_ids_changed_enable

    def _notify_members(self) -> None:
        groups, self.changed_groups = self.changed_groups, {}
        self._notify_next(self._members(groups), None)

    def notify_of_layout(self, topic: str) -> None:
        """Notify the consumers of a topic that it has other queues."""
        groups = filter(self.may_notify, self.clients.groups_of_topic(topic))
        self._notify_next(self._members(groups), topic)

    def _members(self, groups: Iterable[str]) -> Iterator[tuple[Connection, str]]:
        return ((c, group) for group in groups for c in self.clients.consumer_connections(group))

    def _notify_next(self, members: Iterator[tuple[Connection, str]], topic: str | None) -> None:
        """Notify members of groups within this loop iteration's time limit; defer the rest."""
        for connection, group in members:
            header = NotifyConsumerIdsChangedRequest(consumer_group=group, changed_topic=topic)
            connection.oneway(request(RequestCode.NOTIFY_CONSUMER_IDS_CHANGED, header.to_ext()))
            if budget.current().is_over():
                budget.current().put_off(partial(self._notify_next, members, topic))
                return

    async def ensure_group(self, name: str) -> None:
        """Create a missing group and its retry topic, if automatic creation is enabled.

        Only a leader does; after a change of leader the client's next heartbeat repeats this.
        """
        if not self.node.ready:
            return
        try:
            settings = await find_or_create(self.node, self.config, name)
            if settings.retry_queue_nums > 0 and self._lacks_retry_topic(name):
                await self.node.create_topic(topics.new_retry_topic(settings))
        except PeerError as e:
            log.info("group %r: not created yet: %s", name, e.remark)

    def _lacks_retry_topic(self, group: str) -> bool:
        """Whether the retry topic is missing, and its name is not too long with %RETRY%."""
        topic = topics.retry_topic(group)
        return topic not in self.node.metadata.topics and topics.topic_name_problem(topic) is None
