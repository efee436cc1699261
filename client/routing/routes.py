"""The route cache: concurrent callers share one request, and one poll while a leader is missing."""

import asyncio
import math
import random
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.net.look_up import slow_look_ups
from ledgermq.base.shared_tasks import SharedTasks
from ledgermq.base.tasks import current_task_cancelled, gather, shielded
from ledgermq.client.errors import (
    BrokerRefused,
    ClientClosed,
    ClientError,
    NameServerUnreachable,
    NoLeader,
    TopicNotFound,
)
from ledgermq.remoting.bodies.route import TopicRouteData
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.names import DEFAULT_TOPIC, LEADER_ID

from .nameservers import LiteTopicDown, NameServers, TopicDown
from .no_group import Cause
from .route_table import TopicRoute

# Queues per broker of an automatically created topic, unless the default topic has fewer.
DEFAULT_TOPIC_QUEUES = 4
# While there is no leader, the name servers are polled; the interval doubles up to the maximum.
POLL_FIRST_MS, POLL_MAX_MS = 50, 100
# A broker registers an automatically created topic at the name servers only after it has replied to
# the send. Retry a missing topic for this long: another client may just have created it.
_NEW_TOPIC_WAIT_MS = 200
# The interval of the requests for a topic that an outage may hide.
_OUTAGE_POLL_MS = 200
# After an outage, the topic's broker group may register so much later than the first one.
_OTHER_GROUPS_MS = 3000
# A request with less time than this may fail although the name servers work.
_FETCH_MIN_MS = 200
# A leader that has failed is avoided for this long if there is another one.
_SUSPECT_MS = 200
_FETCH_TIMEOUT_MS = 3000
# Bounds on a route: each queue costs an object, each broker also a connection.
_MAX_QUEUES, _MAX_BROKERS = 65_536, 4096


class Routes:
    """The route cache.

    Args:
        name_servers: the source of the routes.
        on_change: called with each new or changed route.
        on_leader: called when the routes have another address for a broker group's leader, with
            that address and those of the other nodes, the former leader included.

    Attributes:
        keep_missing_ms: how long a route stays cached although the name servers do not know it.
        name_server_error: why the last poll for a leader reached no name server; "" if it did.
        stand_ins: the follower that replaces each unreachable leader in the cached routes.
        congested: the brokers that may be frozen or only slow, until they respond to a heartbeat.
        elects: by broker group, whether its last heartbeat response came from a Raft node.
    """

    def __init__(
        self,
        name_servers: NameServers,
        on_change: Callable[[TopicRoute], None],
        on_leader: Callable[[str, set[str]], None] = lambda _leader, _others: None,
    ) -> None:
        self.name_servers = name_servers
        self.keep_missing_ms = math.inf
        self.name_server_error = ""
        self.stand_ins: dict[str, str] = {}
        self.congested: set[str] = set()
        self.elects: dict[str, bool] = {}
        self._on_change = on_change
        self._on_leader = on_leader
        # By broker group: its nodes in the last response, and the last address that had id 0.
        self._nodes: dict[str, Mapping[int, str]] = {}
        self._masters: dict[str, str] = {}
        self._routes: dict[str, TopicRoute] = {}
        # The responses from which they were decoded; most refreshes get the same one again.
        self._bodies: dict[str, bytes | None] = {}
        # Since when the name servers have not known a cached route.
        self._missing_ms: dict[str, int] = {}
        self._fetching: SharedTasks[tuple[str, bool], TopicRoute] = SharedTasks()
        self._polling: SharedTasks[tuple[str, str | None], None] = SharedTasks()
        self._explaining: SharedTasks[None, Cause | None] = SharedTasks()
        self._polls: dict[tuple[str, str | None], _LeaderPoll] = {}
        self._suspects: dict[str, int] = {}
        self._silent: set[str] = set()
        self._closed = False

    def cached(self, topic: str) -> TopicRoute | None:
        """Return the cached route, if any."""
        return self._routes.get(topic)

    def forget(self, topic: str) -> None:
        """Drop a route that a broker's reply has shown to be outdated."""
        self._routes.pop(topic, None)
        self._bodies.pop(topic, None)
        self._missing_ms.pop(topic, None)

    def all(self) -> list[TopicRoute]:
        """Return all cached routes."""
        return list(self._routes.values())

    def nodes(self, broker_name: str) -> Mapping[int, str]:
        """Return the nodes of a broker group by id, as a name server has last listed them."""
        return self._nodes.get(broker_name, {})

    def leader(self, broker_name: str) -> str | None:
        """Return the leader among these `nodes`, even if it has a stand-in."""
        return self.nodes(broker_name).get(LEADER_ID)

    def group_of(self, address: str) -> str | None:
        """Return the broker group that has this node."""
        return next((name for name, ids in self._nodes.items() if address in ids.values()), None)

    def topic_at(self, broker_name: str) -> str | None:
        """Return a topic of a broker group; a random one, because some may have been deleted."""
        topics = [topic for topic, route in self._routes.items() if broker_name in route.brokers]
        return random.choice(topics) if topics else None

    def is_master(self, address: str) -> bool:
        """Return whether the requests for a leader go to this address, or have last done so."""
        return address in self._masters.values()

    def use_stand_in(self, leader: str, follower: str | None) -> None:
        """Send the requests for a leader to a follower; None: to the leader again."""
        self.stand_ins.pop(leader, None)
        if follower is not None:
            self.stand_ins[leader] = follower
        if (broker_name := self.group_of(leader)) is not None:
            self._share_leader(broker_name)

    async def get(
        self, topic: str, timeout_ms: int = _FETCH_TIMEOUT_MS, *, create: bool = False
    ) -> TopicRoute:
        """Return the route of a topic; fetch it if it is not cached.

        Args:
            topic: the topic's name.
            timeout_ms: for the name servers.
            create: if the topic does not exist, return a provisional route to the brokers that
                create topics automatically.

        Raises:
            TopicNotFound: the topic does not exist, or all groups of a lite topic stay down.
            NoLeader: an outage that may hide the topic has outlasted the timeout.
            NameServerUnreachable: none responded within the timeout.
        """
        route = self._routes.get(topic)
        if route is not None and (create or not route.provisional):
            return route
        # A provisional route is cached, so this client has sent to the topic: it will exist soon.
        retry_ms = timeout_ms if route is not None else _NEW_TOPIC_WAIT_MS
        retry_until_ms, deadline_ms = mono_ms() + retry_ms, mono_ms() + timeout_ms
        error: ClientError | None = None
        cause: Cause | None = "the name servers lack it, and have not listed the brokers yet", ""
        while error is None or mono_ms() < deadline_ms:
            # The last request must follow the last look at the cluster: a leader may just register.
            is_last = error is not None and mono_ms() >= retry_until_ms
            left_ms = max(deadline_ms - mono_ms(), 1)
            try:
                return await self.fetch(topic, left_ms, create=create)
            except NameServerUnreachable:
                if error is None or left_ms > _FETCH_MIN_MS:
                    raise
                break
            except TopicNotFound as e:
                error = e
                with suppress(TimeoutError):
                    async with asyncio.timeout(max(deadline_ms - mono_ms(), _FETCH_MIN_MS) / 1000):
                        cause = await self._outage_behind(e)
            if cause is None and is_last:
                break
            if cause is not None:
                retry_until_ms = max(retry_until_ms, mono_ms() + _OTHER_GROUPS_MS)
                if not isinstance(error, LiteTopicDown):
                    names = self.name_servers.text
                    problem, step = cause
                    error = NoLeader(topic, timeout_ms, problem, nameserver=names, next_step=step)
            pause_ms = POLL_FIRST_MS if cause is None else _OUTAGE_POLL_MS
            await asyncio.sleep(min(pause_ms, deadline_ms - mono_ms()) / 1000)
        raise error

    async def _outage_behind(self, missing: TopicNotFound) -> Cause | None:
        """Return why a topic may exist all the same; concurrent callers share the requests."""
        if isinstance(missing, TopicDown):
            return missing.detail, missing.next_step
        if self._closed:
            raise _closed()
        task = self._explaining.running(None) or self._explaining.start(
            None, self.name_servers.why_topics_are_unknown()
        )
        return await _await_shared(task)

    async def fetch(self, topic: str, timeout_ms: int, *, create: bool = False) -> TopicRoute:
        """Fetch the route now; while no name server runs, wait for one.

        Raises:
            TopicNotFound, NameServerUnreachable: see `get`.
        """
        deadline_ms = mono_ms() + timeout_ms
        while True:
            try:
                return await self.refresh(topic, max(deadline_ms - mono_ms(), 1), create=create)
            except NameServerUnreachable as e:
                if e.is_refused or mono_ms() + POLL_MAX_MS >= deadline_ms:
                    raise
            await asyncio.sleep(POLL_MAX_MS / 1000)

    async def refresh(
        self,
        topic: str,
        timeout_ms: int = _FETCH_TIMEOUT_MS,
        *,
        create: bool = False,
        rotate: bool = False,
    ) -> TopicRoute:
        """Fetch the route now; concurrent calls for the same topic share the request."""
        deadline_ms = mono_ms() + timeout_ms
        while (running := self._fetching.running((topic, create))) is not None:
            try:
                async with asyncio.timeout(timeout_ms / 1000):
                    return await _await_shared(running)
            except TimeoutError:
                reason = f"{self.name_servers.text}: no answer within {timeout_ms} ms"
                reason += slow_look_ups(self.name_servers.known, timeout_ms)
                raise NameServerUnreachable(reason, self.name_servers.source) from None
            except NameServerUnreachable:
                # The shared request may have had a shorter timeout than this call: try again.
                timeout_ms = deadline_ms - mono_ms()
                if timeout_ms <= 0:
                    raise
        return await _await_shared(
            self._start_fetch(topic, timeout_ms, create=create, rotate=rotate)
        )

    def refresh_in_background(self, topic: str) -> None:
        """Fetch the route in the background, from the next name server."""
        if not self._closed:
            self._start_fetch(topic, _FETCH_TIMEOUT_MS, create=False, rotate=True)

    def _start_fetch(
        self, topic: str, timeout_ms: int, *, create: bool, rotate: bool
    ) -> asyncio.Task[TopicRoute]:
        if self._closed:
            raise _closed()
        key = (topic, create)
        return self._fetching.running(key) or self._fetching.start(
            key, self._fetch(topic, timeout_ms, create=create, rotate=rotate)
        )

    def suspect(self, address: str) -> None:
        """Record that the leader at `address` has just failed."""
        self._suspects[address] = mono_ms() + _SUSPECT_MS

    def avoid_silent(self, address: str) -> None:
        """Suspect a broker whose host does not react, until it answers."""
        self._silent.add(address)

    def answered(self, address: str) -> None:
        """Record that a broker has answered; if it was silent, it is no suspect any more."""
        self.congested.discard(address)
        if address in self._silent:
            self._silent.remove(address)
            self._suspects.pop(address, None)

    def is_silent(self, address: str) -> bool:
        """Return whether the broker has fallen silent and has not answered since."""
        return address in self._silent

    def is_suspect(self, address: str) -> bool:
        """Return True for a short time after a failure; prefer other addresses then."""
        if address in self._silent:
            return True
        until_ms = self._suspects.get(address)
        if until_ms is None:
            return False
        if mono_ms() < until_ms:
            return True
        self._suspects.pop(address, None)  # a thread with a `BlockingLink` may do this too
        return False

    def avoids_any(self) -> bool:
        """Return False if `is_avoided` is false for every address."""
        return bool(self.congested or self._suspects or self._silent)

    def is_avoided(self, address: str) -> bool:
        """Return whether a send that can use another broker should do so."""
        return address in self.congested or self.is_suspect(address)

    async def wait_for_leader(
        self, topic: str, broker_name: str | None, timeout_ms: int
    ) -> str | None:
        """Wait for a leader that has not just failed; concurrent callers share one poll.

        Args:
            topic: the topic; its route is refreshed immediately, then repeatedly.
            broker_name: the group whose leader is needed; None for any group of the topic.
            timeout_ms: the longest wait.

        Returns:
            None if there is a leader; after the timeout, the result of the last poll as text.
        """
        if self._closed:
            raise _closed()
        key = (topic, broker_name)
        poll = self._polls.setdefault(key, _LeaderPoll())
        task = self._polling.running(key) or self._polling.start(key, self._poll(*key))
        poll.waiting += 1
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await _await_shared(task)
        except TimeoutError:
            return poll.status
        finally:
            poll.waiting -= 1
            if not poll.waiting:
                del self._polls[key]
        return None

    async def cancel_requests(self) -> None:
        """Cancel the requests of a failed start: one that has not begun would connect again."""
        await gather(*self._fetching.cancel(), return_exceptions=True)

    async def close(self) -> None:
        """Cancel all requests and polls; later calls raise `ClientClosed`."""
        self._closed = True
        tasks = [*self._polling.cancel(), *self._fetching.cancel(), *self._explaining.cancel()]
        await gather(*tasks, return_exceptions=True)

    async def _poll(self, topic: str, broker_name: str | None) -> None:
        pause_ms = POLL_FIRST_MS
        while poll := self._polls.get((topic, broker_name)):
            try:
                route = await self.refresh(topic, create=True, rotate=True)
            except ClientError as e:
                poll.status = str(e)
                self.name_server_error = str(e) if isinstance(e, NameServerUnreachable) else ""
                # The cached route may still name a usable leader, for example of another group.
                cached = self._routes.get(topic)
                if cached is not None and self._why_no_leader(cached, broker_name) is None:
                    return
            else:
                self.name_server_error = ""
                problem = self._why_no_leader(route, broker_name)
                if problem is None:
                    return
                poll.status = problem
            await asyncio.sleep(pause_ms / 1000)
            pause_ms = min(2 * pause_ms, POLL_MAX_MS)

    def _why_no_leader(self, route: TopicRoute, broker_name: str | None) -> str | None:
        """Return the reason why the route has no usable leader, or None if it has one."""
        any_group = {q.broker_name for q in route.write_queues}
        groups = {broker_name} if broker_name else any_group
        masters = [route.master(group) for group in groups]
        if any(m and not self.is_suspect(m) for m in masters):
            return None
        named = ", ".join(m for m in masters if m)
        if named:
            return f"the route still names {named}"
        return f"the route names no leader of {', '.join(sorted(groups))}"

    async def _fetch(
        self, topic: str, timeout_ms: int, *, create: bool, rotate: bool
    ) -> TopicRoute:
        deadline_ms = mono_ms() + timeout_ms
        try:
            body = await self.name_servers.route(topic, timeout_ms, rotate=rotate)
        except TopicNotFound as e:
            cached = self._routes.get(topic)
            if cached is not None and not cached.provisional:
                # The brokers may be between two registrations. If the topic was deleted, they
                # refuse the requests.
                missing_ms = mono_ms() - self._missing_ms.setdefault(topic, mono_ms())
                if create or missing_ms < self.keep_missing_ms:
                    return cached
                self.forget(topic)
            if not create or isinstance(e, LiteTopicDown):
                raise
            left_ms = max(deadline_ms - mono_ms(), 1)
            return self._store(await self._provisional(topic, left_ms, e))
        self._missing_ms.pop(topic, None)
        if body == self._bodies.get(topic):
            return self._routes[topic]
        return self._store(TopicRoute.from_data(topic, self._decode(body)), body)

    async def _provisional(self, topic: str, timeout_ms: int, missing: TopicNotFound) -> TopicRoute:
        try:
            body = await self.name_servers.route(DEFAULT_TOPIC, timeout_ms)
        except TopicNotFound:
            raise missing from None
        return TopicRoute.from_data(
            topic, self._decode(body), provisional_queues=DEFAULT_TOPIC_QUEUES
        )

    def _decode(self, body: bytes) -> TopicRouteData:
        try:
            data = TopicRouteData.decode(body)
            _check_size(data)
        except PeerError as e:
            raise BrokerRefused(f"name server of {self.name_servers.text}", e.code, e.remark) from e
        return data

    def _store(self, route: TopicRoute, body: bytes | None = None) -> TopicRoute:
        if any(self._nodes.get(name, ids) != ids for name, ids in route.brokers.items()):
            self._bodies.clear()  # an unchanged response for another topic would be news again
        self._nodes.update(route.brokers)
        if self.stand_ins:
            route = route.with_nodes({name: self._usable_nodes(name) for name in route.brokers})
        self._bodies[route.topic] = body
        self._publish([route])
        for name in route.brokers:
            self._share_leader(name)
        return route

    def _publish(self, routes: list[TopicRoute]) -> None:
        changed = [route for route in routes if not route.same_as(self._routes.get(route.topic))]
        self._routes.update({route.topic: route for route in routes})
        for route in changed:
            self._on_change(route)

    def _usable_nodes(self, broker_name: str) -> Mapping[int, str]:
        nodes = self._nodes[broker_name]
        stand_in = self.stand_ins.get(nodes.get(LEADER_ID, ""))
        return nodes if stand_in is None else {**nodes, LEADER_ID: stand_in}

    def _share_leader(self, broker_name: str) -> None:
        """If a broker group has another leader or stand-in, put it into all routes of the group."""
        nodes = self._usable_nodes(broker_name)
        master = nodes.get(LEADER_ID)
        if master is None or (former := self._masters.setdefault(broker_name, master)) == master:
            return
        self._masters[broker_name] = master
        routes = (route for route in self._routes.values() if broker_name in route.brokers)
        self._publish([route.with_nodes({broker_name: nodes}) for route in routes])
        self._on_leader(master, {former, *nodes.values()} - {master})


async def _await_shared[T](task: asyncio.Task[T]) -> T:
    """Await a shared task; cancelling the caller does not cancel the task.

    Raises:
        ClientClosed: the task was cancelled by `Routes.close`.
    """
    try:
        return await shielded(task)
    except asyncio.CancelledError:
        if current_task_cancelled():
            raise
        raise _closed() from None


def _closed() -> ClientClosed:
    return ClientClosed(
        "the client was closed while it looked for a leader", "Close it after all calls returned"
    )


def _check_size(data: TopicRouteData) -> None:
    queues = sum(max(q.read_queue_nums, q.write_queue_nums, 0) for q in data.queue_datas)
    brokers = sum(len(b.broker_addrs) for b in data.broker_datas)
    if queues > _MAX_QUEUES or brokers > _MAX_BROKERS:
        raise PeerError(
            ResponseCode.SYSTEM_ERROR,
            f"a route of {queues} queues and {brokers} brokers is over the limits of {_MAX_QUEUES}"
            f" and {_MAX_BROKERS}",
        )


@dataclass
class _LeaderPoll:
    """The callers that wait for one leader.

    Attributes:
        waiting: their number; the poll ends with the last one.
        status: the result of the last request, as text.
    """

    waiting: int = 0
    status: str = "no response from a name server yet"
