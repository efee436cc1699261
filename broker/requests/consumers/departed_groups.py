"""Stores offset 0 for consumer groups that leave before they begin a re-created topic.

Their commits were rejected (see `old_offsets.py`), so their next members might start at the end.
Consumers connect to all nodes, so each node remembers a departure for a while. The next leader then
stores what the earlier one could not, because it was killed or was transferring leadership.
A node also checks the group's offsets for that long: the group may have lost only its connection.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from ledgermq.base.iteration_limit import sweep
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.clients import ClientTable
from ledgermq.remoting.connection import Connection

# Much longer than a failover. An older departure might restore offsets that an operator removed.
_REMEMBERED_MS = 60_000


@dataclass(slots=True)
class DepartedGroups:
    """The recent departures.

    Attributes:
        left_ms: the time of each departure, by consumer group and topic.
        unstored: the departures whose offsets this node has not stored.
    """

    clients: ClientTable[Connection]
    node: BrokerNode
    now_ms: Callable[[], int]
    left_ms: dict[tuple[str, str], int] = field(default_factory=dict)
    unstored: set[tuple[str, str]] = field(default_factory=set)

    def collect(self) -> None:
        """Take the new departures from the client table, and store their offsets."""
        new, self.clients.abandoned = self.clients.abandoned, []
        self.left_ms |= dict.fromkeys(new, self.now_ms())
        self.unstored.update(new)
        sweep(new, self._store)

    def store_all(self) -> None:
        """Store the offsets of all departures; call it when this node takes appends again."""
        sweep(list(self.unstored), self._store)

    def forget_old(self) -> None:
        """Forget the departures that the leader has had enough time to store."""
        since_ms = self.now_ms() - _REMEMBERED_MS
        for departure in [names for names, ms in self.left_ms.items() if ms <= since_ms]:
            del self.left_ms[departure]
            self.unstored.discard(departure)
            self.clients.forget_outlived(*departure)

    def _store(self, departure: tuple[str, str]) -> None:
        node, (group, topic) = self.node, departure
        known = node.metadata.topics.get(topic)
        queues = range(known.read_queue_nums if known and not known.is_restoring else 0)
        unread = [q for q in queues if node.query_offset(group, topic, q) is None]
        # A follower may not have applied the topic's creation yet.
        if not node.takes_appends and (unread or known is None):
            return
        self.unstored.discard(departure)
        if not queues:
            self.clients.forget_outlived(group, topic)
        elif unread and group in node.metadata.groups:
            node.commit_offsets(group, topic, dict.fromkeys(unread, 0))
            node.flush_offsets_of(group)
