"""Connections to name servers and brokers, opened when they are first needed."""

import asyncio
from typing import Final, NamedTuple

from ledgermq.base.clock import mono_ms
from ledgermq.base.tasks import cancel_all, shielded, start_task
from ledgermq.client.errors import NameServerUnreachable
from ledgermq.client.producer.delivery import Sender
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.remoting.connection import Connection

# mqproxy outlives many topics, and refreshes each cached route; so it drops those of deleted ones.
_KEEP_MISSING_MS: Final = 600_000


class Leader(NamedTuple):
    """The leader of a broker group, and the connection to it."""

    address: str
    connection: Connection


class Upstream:
    """A remoting client of the cluster.

    Attributes:
        instance: its connections, routes and heartbeats.
        calls: sends requests to leaders.
        sender: sends messages.
        is_open: `open` or `register` has succeeded.
    """

    def __init__(self, instance: Instance, *, keeps_routes: bool = False) -> None:
        """`keeps_routes`: even those that are long missing, because nothing would look them up."""
        if not keeps_routes:
            instance.routes.keep_missing_ms = _KEEP_MISSING_MS
        self.instance = instance
        self.calls = LeaderCalls(instance)
        self.sender = Sender(instance)
        self.is_open = False
        self._leaders: dict[str | None, Leader] = {}
        self._opening: asyncio.Task[None] | None = None

    async def open(self, timeout_ms: int) -> None:
        """Prepare for requests: `register`, and watch for leaders that stop responding."""
        await self.register(timeout_ms)
        self.instance.watch_brokers()

    async def register(self, timeout_ms: int) -> None:
        """Connect and start the heartbeats, once; concurrent calls share the attempt.

        Raises:
            NameServerUnreachable: no name server responded in time.
        """
        deadline_ms = mono_ms() + timeout_ms
        while not self.is_open:
            is_own = self._opening is None or self._opening.done()
            if self._opening is None or is_own:
                left_ms = max(deadline_ms - mono_ms(), 1)
                self._opening = start_task(self._start(left_ms))
            try:
                await shielded(self._opening)
            except NameServerUnreachable:
                # The attempt of another call may have had a shorter timeout than this one.
                if is_own or mono_ms() >= deadline_ms:
                    raise

    async def _start(self, timeout_ms: int) -> None:
        await self.instance.start(timeout_ms=timeout_ms)
        self.is_open = True

    def ready_route(self, topic: str) -> TopicRoute | None:
        """Return a topic's cached route; None if it is missing or provisional, or before `open`."""
        route = self.instance.routes.cached(topic) if self.instance.watches_brokers else None
        return None if route is None or route.provisional else route

    def ready_leader(self, topic: str, broker_name: str) -> Leader | None:
        """Return the leader in a topic's `ready_route`; None unless its connection is open."""
        route = self.ready_route(topic)
        address = route.master(broker_name) if route else None
        leader = self._leaders.get(address)
        if leader is not None and not leader.connection.closed:
            return leader
        if address and (connection := self.instance.transport.peek(address)):
            self._leaders = {
                a: old for a, old in self._leaders.items() if not old.connection.closed
            }
            return self._leaders.setdefault(address, Leader(address, connection))
        return None

    async def route(self, topic: str, timeout_ms: int) -> TopicRoute:
        """Return the route of a topic; see `Routes.get`."""
        routes = self.instance.routes
        cached = routes.cached(topic)
        # The topic may have been created since, with another number of queues.
        find = routes.fetch if cached and cached.provisional else routes.get
        return await find(topic, timeout_ms, create=True)

    async def close(self) -> None:
        """Fail the sends in flight, unregister from the brokers, and close the connections."""
        await cancel_all(self._opening)
        self.sender.close()
        await self.instance.close()
        self._leaders.clear()
