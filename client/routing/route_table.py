"""The route of a topic (brokers, addresses, queues) and the queue selection. No I/O."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from copy import copy
from functools import lru_cache
from zlib import crc32

from ledgermq.client.outgoing import Outgoing
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.layout import layout_mark
from ledgermq.remoting.bodies.route import TopicRouteData
from ledgermq.remoting.key_queues import jump_hash, queue_of_key
from ledgermq.remoting.message import java_hash
from ledgermq.remoting.names import LEADER_ID, PERM_READ, PERM_WRITE


def _queue_of(topic: str, writable: tuple[tuple[str, int], ...], key: str) -> MessageQueue | None:
    found = queue_of_key(key, dict(writable))
    return MessageQueue(topic, *found) if found else None


# Keys recur, and their hashes take a tenth of a send. This cache takes at most about 3 MB.
_recent_queue_of = lru_cache(maxsize=4096)(_queue_of)
_MAX_CACHED_KEY_CHARS = 128


class TopicRoute:
    """The route of one topic, from a name server.

    Attributes:
        topic: the topic's name.
        brokers: broker name -> broker id -> "host:port".
        write_queues: the writable queues, also those of groups without a leader.
        read_queues: the readable queues.
        provisional: True if the topic does not exist yet; the first send creates it.
        lacks_group: a broker group with write queues is down.
        keyed_queues: the write queues, and those of groups that are down, whose keys must wait.
        mark: identifies these; see `layout_mark`.
        is_spread: they are in several broker groups.
        masters: the address of each leader, by broker name.
        all_masters: the addresses of the leaders; empty if a group has none.
    """

    def __init__(
        self,
        topic: str,
        brokers: Mapping[str, Mapping[int, str]],
        write_queues: tuple[MessageQueue, ...],
        read_queues: tuple[MessageQueue, ...],
        *,
        provisional: bool = False,
        absent: tuple[MessageQueue, ...] = (),
    ) -> None:
        self.topic = topic
        self.write_queues = write_queues
        self.read_queues = read_queues
        self.provisional = provisional
        self.lacks_group = bool(absent)
        self.keyed_queues = tuple(sorted(write_queues + absent)) if absent else write_queues
        writable = Counter(queue.broker_name for queue in self.keyed_queues)
        self._writable, self.mark = tuple(writable.items()), layout_mark(writable)
        self.is_spread = len(writable) > 1
        self._set_brokers(brokers)

    def _set_brokers(self, brokers: Mapping[str, Mapping[int, str]]) -> None:
        self.brokers = brokers
        self.masters = {name: ids[LEADER_ID] for name, ids in brokers.items() if LEADER_ID in ids}
        self.all_masters = [*self.masters.values()] if len(self.masters) == len(brokers) else []

    @classmethod
    def from_data(
        cls, topic: str, data: TopicRouteData, *, provisional_queues: int = 0
    ) -> TopicRoute:
        """Build the route from a name server's reply.

        Args:
            topic: the requested topic.
            data: the reply; with `provisional_queues`, the reply for the default topic.
            provisional_queues: if > 0, the topic does not exist yet, and a broker creates it with
                at most this many queues.

        Source: topicRouteData2TopicPublishInfo of RocketMQ 4.9 (min of both numbers).
        """
        brokers = {
            b.broker_name: {int(i): a for i, a in b.broker_addrs.items()} for b in data.broker_datas
        }
        write: list[MessageQueue] = []
        read: list[MessageQueue] = []
        for q in sorted(data.queue_datas, key=lambda q: q.broker_name):
            if q.broker_name not in brokers:
                continue
            count = q.write_queue_nums
            if provisional_queues:
                count = min(provisional_queues, q.read_queue_nums)
            if q.perm & PERM_WRITE:
                write += [MessageQueue(topic, q.broker_name, i) for i in range(count)]
            if q.perm & PERM_READ and not provisional_queues:
                read += [MessageQueue(topic, q.broker_name, i) for i in range(q.read_queue_nums)]
        down = {} if provisional_queues else data.lmq_absent or {}
        absent = tuple(MessageQueue(topic, name, i) for name, n in down.items() for i in range(n))
        provisional = bool(provisional_queues)
        return cls(
            topic, brokers, tuple(write), tuple(read), provisional=provisional, absent=absent
        )

    def with_nodes(self, nodes: Mapping[str, Mapping[int, str]]) -> TopicRoute:
        """Return a copy in which some broker groups have other addresses."""
        route = copy(self)
        route._set_brokers({**self.brokers, **nodes})
        return route

    def master(self, broker_name: str) -> str | None:
        """Return the address of the group's leader, or None if it has none."""
        return self.masters.get(broker_name)

    def queue_of(self, key: str) -> MessageQueue | None:
        """Return the queue for all messages with this key; None if the topic cannot be written.

        It depends on the key and the queues only, not on the leaders. If a topic with n queues gets
        another one, one key in n + 1 moves there; all other keys stay.
        """
        find = _recent_queue_of if len(key) <= _MAX_CACHED_KEY_CHARS else _queue_of
        return find(self.topic, self._writable, key)

    def queue_of_group(self, message_group: str) -> MessageQueue | None:
        """Like `queue_of`, for a gRPC message group: as RocketMQ's own proxy chooses the queue."""
        queues = self.keyed_queues
        return queues[jump_hash(java_hash(message_group), len(queues))] if queues else None

    def queue_of_id(self, msg_id: str) -> MessageQueue:
        """Return the queue that every mqproxy prefers for a message, in a spread topic."""
        return self.keyed_queues[crc32(msg_id.encode()) % len(self.keyed_queues)]

    def address(self, broker_name: str, broker_id: int, avoid: Collection[str] = ()) -> str | None:
        """Return an address to read from: that of `broker_id`, else that of the lowest id.

        Addresses in `avoid` come last. A suggested id that the route lacks is usually that of a
        follower that has become the leader.
        """
        known = self.brokers.get(broker_name, {})
        order = sorted(known, key=lambda i: (i != broker_id, i))
        addresses = [known[i] for i in order]
        return next((a for a in addresses if a not in avoid), addresses[0] if addresses else None)

    def addresses(self, *, masters_only: bool) -> set[str]:
        """Return the addresses of the topic's brokers."""
        return {
            address
            for ids in self.brokers.values()
            for broker_id, address in ids.items()
            if broker_id == LEADER_ID or not masters_only
        }

    def same_as(self, other: TopicRoute | None) -> bool:
        """Return True if brokers and queues are the same."""
        return (
            other is not None
            and self.brokers == other.brokers
            and self.write_queues == other.write_queues
            and self.mark == other.mark
            and self.read_queues == other.read_queues
        )


class QueuePicker:
    """Chooses the queue for each send, round robin."""

    def __init__(self, start: int) -> None:
        self._next = start

    def pick(
        self,
        route: TopicRoute,
        avoid_broker: str | None = None,
        suspect: Callable[[str], bool] = lambda _address: False,
        msg_id: str = "",
    ) -> MessageQueue | None:
        """Return the next queue whose group has a leader, or None if there is none.

        Queues of `avoid_broker` and of suspect leaders are used only if there is no other.
        With `msg_id`, the queue of that id comes first, so that a retry reaches the same group.
        """
        if msg_id and route.is_spread:
            queue = route.queue_of_id(msg_id)
            master = route.master(queue.broker_name)
            if master is not None and queue.broker_name != avoid_broker and not suspect(master):
                return queue
        queues = route.write_queues
        fallback: MessageQueue | None = None
        for step in range(len(queues)):
            queue = queues[(self._next + step) % len(queues)]
            master = route.master(queue.broker_name)
            if master is None:
                continue
            if queue.broker_name != avoid_broker and not suspect(master):
                self._next += step + 1
                return queue
            fallback = fallback or queue
        self._next += 1
        return fallback

    def pick_next(self, route: TopicRoute) -> MessageQueue | None:
        """`pick`, if all groups have leaders and none is avoided."""
        queues, turn = route.write_queues, self._next
        self._next = turn + 1
        return queues[turn % len(queues)] if queues else None

    def pick_all(
        self, route: TopicRoute, outs: Sequence[Outgoing], suspect: Callable[[str], bool]
    ) -> list[MessageQueue]:
        """`pick` the queues of several sends by their ids; none if no group has a leader."""
        queues = route.write_queues
        if queues and route.all_masters and not any(map(suspect, route.all_masters)):
            if route.is_spread:
                return [route.queue_of_id(out.msg_id) for out in outs]
            first, self._next = self._next, self._next + len(outs)
            return [queues[n % len(queues)] for n in range(first, self._next)]
        return [queue for out in outs if (queue := self.pick(route, None, suspect, out.msg_id))]
