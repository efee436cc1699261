"""Chooses the narrowest command that ends a consumer group's hold on a topic.

No such command exposes the messages of another group. The choice only affects the advice in a
refusal or a finding; it releases nothing.
"""

import shlex
from collections.abc import Sequence
from typing import Final

from ledgermq.base.shell import shell_word
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.backlog import Backlogs, Reading
from ledgermq.broker.consumers.health.facts import Backlog
from ledgermq.broker.delivery.pop.keys.leases import KeyLeases
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.retention.room.holds import WayOut
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.hidden_rows import TOPIC_USE_ID, TopicUse
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import HOLD_UNREAD

_READ: Final = "Let it read and commit them"


class WaysOut:
    """Looks at the members and offsets of a group, at a leader, a master or a slave."""

    def __init__(
        self,
        config: BrokerConfig,
        node: BrokerNode,
        clients: ClientTable[Connection],
        backlogs: Backlogs,
        keys: KeyLeases,
    ) -> None:
        self._config = config
        self._node = node
        self._clients = clients
        self._backlogs = backlogs
        self._keys = keys

    async def choose(
        self, group: str, reading: Reading, queues: Sequence[Backlog], *, is_kept: bool
    ) -> WayOut:
        """A worker that is stopped or slow only needs to skip its present backlog.

        With `is_kept`, the topic's `keep.unread.for` overrules a group's attribute and deletion.
        """
        way_out = None if is_kept else await self._without_commits(group, reading, queues)
        skip = shlex.join(["skipAccumulatedMessage", "-g", group, "-t", reading.topic])
        return way_out or self._behind_stuck_key(group, queues) or WayOut(skip, commits=True)

    async def _without_commits(
        self, group: str, reading: Reading, queues: Sequence[Backlog]
    ) -> WayOut | None:
        topic, name = reading.origin, shlex.quote(group)
        cluster = shlex.quote(self._config.broker_cluster_name)
        leave = f"leaveTopic -g {name} -t {shlex.quote(topic)}"
        if reading.is_dropped:
            return WayOut(leave, "its members do not subscribe to that topic", _READ)
        if topics.is_retry(reading.topic):
            return None
        members, offsets = self._clients.members(group), self._node.query_offsets(group, topic)
        polls = self._node.query_offset(group, topic, TOPIC_USE_ID) == TopicUse.POLLERS
        if polls and not members and not await self._backlogs.has_committed(group, topic):
            origins = {r.origin for r in self._backlogs.readings(group)}
            has_others = origins - {topic, topics.retry_topic(group)}
            command = leave if has_others else f"deleteSubGroup -c {cluster} -g {name}"
            return WayOut(command, "it has stopped without a commit", _READ)
        uncommitted = sum(q.in_flight if q.queue_id in offsets else q.lag for q in queues)
        if any(one.polls for one in members) and 2 * uncommitted > sum(q.lag for q in queues):
            command = f"updateSubGroup -c {cluster} -g {name} --attributes +{HOLD_UNREAD}=false"
            return WayOut(command, "it runs, but does not commit them", "Let it commit")
        return None

    def _behind_stuck_key(self, group: str, queues: Sequence[Backlog]) -> WayOut | None:
        """Return None unless the workers have passed most of the longest hold, but for one key."""
        queue = max(queues, key=lambda one: one.end - one.head)
        place = GroupQueue(group, *queue.place)
        key, _ = next(self._keys.oldest(place), (None, None))
        has_failed = any(key == other for other, _ in self._keys.troubled(place))
        left = queue.end - queue.fetched if has_failed else queue.lag
        if key is None or 2 * left >= queue.end - queue.head:
            return None
        skip = shlex.join(["skipKey", "-g", group, "-t", queue.topic, "-k"])
        if self._config.acl_enable or self._config.authentication_enabled:
            # A key is part of a message, and a refusal may reach a user who may not read it.
            word, name = "KEY", "a stuck key, which mqadmin doctor names"
        else:
            word, name = shell_word(key), f"the stuck key {shell_word(key)}"
        reason = f"that number includes the finished messages behind {name}"
        return WayOut(f"{skip} {word}", reason, "Repair that key's handler", key, commits=True)
