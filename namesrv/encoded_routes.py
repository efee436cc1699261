"""A cache of encoded routes, which all clients share.

The route of a topic in a thousand groups has 250 KB, and each client of the topic requests it twice
a minute. Encoding it for each request limited the name server's throughput: see
docs/internals/performance.md.
"""

import asyncio
from collections.abc import Awaitable
from enum import Flag, auto
from functools import partial

from ledgermq.base import budget
from ledgermq.base.single_flight import SingleFlight
from ledgermq.remoting.bodies.route import TopicRouteData, group_of
from ledgermq.remoting.names import LEADER_ID, PERM_WRITE

from .group_addresses import use_group_addresses
from .route_table import RouteTable
from .write_aliases import add_aliases

# The cache's size. A route that is not cached is encoded again when it is requested.
MAX_BYTES = 64 << 20


class Extras(Flag):
    """What a route has in addition to the nodes' own addresses, so that it survives a failover."""

    NONE = 0
    GROUP_ADDRESSES = auto()
    NODE_NAMES = auto()
    WRITE_ALIASES = auto()
    # The Go client lists the broker groups of a route from the last to the first.
    REVERSED = auto()


# Topic, order configuration, whether to encode standard JSON, extras.
_Key = tuple[str, str | None, bool, Extras]


class EncodedRoutes:
    """Caches encoded routes until the table's routes change.

    Invariant: `get` returns the same bytes as encoding the table's current route.
    """

    def __init__(self, table: RouteTable, max_bytes: int = MAX_BYTES) -> None:
        """Start empty; `max_bytes` limits the total size of the cached routes."""
        self._table = table
        self._max_bytes = max_bytes
        self._changes = table.changes
        # In the order of their first request; the first are evicted first.
        self._bodies: dict[_Key, bytes] = {}
        self._bytes = 0
        # Held while a long route is encoded: an iteration has time for one part of one route.
        self._encoding = asyncio.Lock()
        # Long routes that are being encoded: all who ask at the same time get the same bytes.
        self._runs: dict[_Key, SingleFlight[bytes | None]] = {}

    def get(
        self,
        topic: str,
        order_topic_conf: str | None = None,
        *,
        standard: bool = True,
        extras: Extras = Extras.NONE,
    ) -> bytes | Awaitable[bytes | None] | None:
        """Return the encoded route of a topic, or None if the topic is unknown.

        A long one that is not in the cache must be awaited; others are served meanwhile.

        Args:
            topic: the topic's name.
            order_topic_conf: the topic's order configuration.
            standard: see `Body.encode`.
            extras: what to add, where the topic and its broker groups allow it.
        """
        key = (topic, order_topic_conf, standard, extras)
        body = self._cached(key)
        if body is not None:
            return body
        if key not in self._runs:
            route = self._route(key)
            if route is None:
                return None
            if not route.is_long:
                return self._store(key, route.encode(standard=standard))
            self._runs[key] = SingleFlight(partial(self._encode_parts, key))
        return self._result_of(key, self._runs[key])

    def _cached(self, key: _Key) -> bytes | None:
        if self._changes != self._table.changes:
            self._changes = self._table.changes
            self._bodies.clear()
            self._bytes = 0
        return self._bodies.get(key)

    async def _result_of(self, key: _Key, runs: SingleFlight[bytes | None]) -> bytes | None:
        try:
            return await runs.run()
        finally:
            if runs.is_idle and self._runs.get(key) is runs:
                del self._runs[key]

    async def _encode_parts(self, key: _Key) -> bytes | None:
        body, changes = self._cached(key), self._table.changes
        route = None if body else self._route(key)
        if route is not None:
            async with self._encoding:
                body = await budget.join(route.encode_parts(standard=key[2]))
            if changes == self._table.changes:
                self._store(key, body)
        return body

    def _route(self, key: _Key) -> TopicRouteData | None:
        topic, order_topic_conf, _, extras = key
        # Java's mqadmin finds the brokers of a consumer group through its %RETRY% topic.
        if topic.startswith("%"):
            extras &= Extras.GROUP_ADDRESSES
        # RocketMQ's proxy looks for the address of a broker in the route of the topic that has the
        # broker's name, and takes an alias or a node name for a broker.
        group, route = topic, self._table.route(topic)
        if route is None and extras & ~Extras.GROUP_ADDRESSES:
            route = self._table.route(group := group_of(topic, ()))
        if route is None:
            return None
        route.order_topic_conf = order_topic_conf
        is_ordered = order_topic_conf or self._table.is_ordered(topic)
        if is_ordered and not order_topic_conf:
            route.order_topic_conf = _all_write_queues(route, Extras.REVERSED in extras)
        if Extras.WRITE_ALIASES in extras and not is_ordered:
            add_aliases(route, topic, self._table.send_addresses)
        if Extras.GROUP_ADDRESSES in extras:
            node_names = Extras.NODE_NAMES in extras
            use_group_addresses(route, self._table.group_addresses, node_names=node_names)
        if group != topic and topic not in {broker.broker_name for broker in route.broker_datas}:
            return None
        return route

    def _store(self, key: _Key, body: bytes) -> bytes:
        self._bodies[key] = body
        self._bytes += len(body)
        while self._bytes > self._max_bytes:
            self._bytes -= len(self._bodies.pop(next(iter(self._bodies))))
        return body


def _all_write_queues(route: TopicRouteData, is_reversed: bool) -> str | None:
    """Return the usual list of queues as an order configuration, if a group has no leader.

    Producers would leave that group out, and so send its keys, and most others, to other queues.
    """
    queues = {q.broker_name: q.write_queue_nums for q in route.queue_datas if q.perm & PERM_WRITE}
    queues = {name: count for name, count in (queues | (route.lmq_absent or {})).items() if count}
    led = {group.broker_name for group in route.broker_datas if LEADER_ID in group.broker_addrs}
    if len(queues) == 1 or queues.keys() <= led:
        return None
    return ";".join(f"{name}:{queues[name]}" for name in sorted(queues, reverse=is_reversed))
