"""The gRPC clients, and the connections to the brokers that carry their requests.

Brokers identify a member of a group by its connection, so each client has its own connections for
heartbeats and for the brokers' requests. A consumer also uses them for its requests. The producers
of one account send their requests on shared connections, so a leader can batch their sends.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Mapping
from enum import Enum
from functools import partial
from typing import Any, Final

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.iteration_limit import sweep
from ledgermq.base.logger import get_logger
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import Tasks, cancel_all
from ledgermq.client.consumer.renewal import RenewalQueue
from ledgermq.client.errors import ClientError, NameServerUnreachable
from ledgermq.client.routing.instance import Identity, Instance
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.client.subscription import Subscription
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.heartbeat import ConsumerData
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, HandlerResult
from ledgermq.remoting.registry import ProcessorRegistry

from .config import ProxyConfig
from .http2.call import Call
from .receipts import RELEASE_MS, longest_renewal_ms, new_renewals, renew_last
from .status import Code, Rejection
from .upstream import Upstream

log = get_logger(__name__)

# Clients send a heartbeat every 10 to 30 s, and have a Telemetry stream unless they reconnect.
_SILENT_MS: Final = 90_000
# A consumer's messages are not renewed after this time without a call; with a stream, the second.
_MISSED_HEARTBEAT_MS: Final = (15_000, 35_000)
_CHECK_S: Final = 5.0
_OPEN_MS: Final = 3000
_PAUSE_S: Final = 1.0
# A producer that has not confirmed a transaction check after this time gets no further ones.
_CONFIRM_S: Final = 1.0
# With more unconfirmed checks of one producer, the oldest does not count.
_MAX_UNCONFIRMED: Final = 1000
# The number of messages that the warning about a vanished consumer names.
_MAX_NAMED: Final = 8
# A broker may still respond to a cancelled pop; the connections stay open this long to release it.
_LATE_POP_MS: Final = 300
# Maximum number of topics that one client may publish or subscribe to.
MAX_TOPICS: Final = 10_000
# A larger request of a producer uses the client's own connection. On a shared one it would delay
# other clients, and a broker would close that connection if the request exceeded its limits.
_MAX_SHARED_BYTES: Final = 64 << 10

# The handlers for brokers' requests to a client, by request code.
Handlers = Mapping[int, Callable[["Client", Connection, RemotingCommand], HandlerResult]]


class End(Enum):
    """Why a client is dropped, and what becomes of its messages; none of them counts as failed."""

    SHUTDOWN = "the client has shut down: they are redelivered soon"
    STOP = "mqproxy stops: they are renewed once more, to be settled through another one"
    OTHER = "the client may still be handling them: their invisible time runs out"


class Client:
    """One gRPC client, as it is registered at the brokers.

    Attributes:
        id: the id that the client reports.
        language: its programming language.
        group: its consumer group; "" for a producer.
        keys: the keys of its account.
        topics: the topics for whose transaction checks a producer is registered at the brokers.
        may_send: whether its present rules let it send to a topic, and so get its checks.
        subscriptions: the subscriptions of a consumer, by topic.
        is_ordered: its consumer group is a FIFO group.
        has_failed: a background job of its connections has failed, so it must be replaced.
        created_ms: the time of its first call, in ms since 1970.
        streams: its Telemetry streams.
        stack_traces: the requests for its thread stacks that wait for a response, by nonce.
        upstream: its own connections to the cluster.
        calls: sends requests to leaders on these connections.
        renewals: the messages that a push consumer is handling.
        cancelled_ms: when a receive was last cancelled, on the clock of `mono_ms`.
        releases: the requests that release the messages of cancelled receives.
    """

    def __init__(
        self,
        identity: Identity,
        group: str,
        config: ProxyConfig,
        tls: ClientTls | None,
        keys: Credentials | None,
        handlers: Handlers,
        renewal_queue: RenewalQueue,
    ) -> None:
        self.id = identity.client_id
        self.language = identity.language
        self.group = group
        self.keys = keys
        self.topics: set[str] = set()
        self._published: set[str] = set()
        # Runs while a transaction check is not confirmed.
        self._check_timer: asyncio.TimerHandle | None = None
        self._is_reachable = True
        # The stream and the `on_arrival` of each check that is not confirmed, the oldest first.
        self._unconfirmed: deque[tuple[Call, Callable[[], None]]] = deque(maxlen=_MAX_UNCONFIRMED)
        self.may_send: Callable[[str], bool] = lambda _topic: False
        self.streams: list[Call] = []
        self.subscriptions: dict[str, Subscription] = {}
        self.is_ordered = False
        self.has_failed = False
        self.created_ms = wall_ms()
        self.stack_traces: dict[str, asyncio.Future[str]] = {}
        self._last_call_ms = mono_ms()
        self._last_renewal_ms = longest_renewal_ms(config)
        registry = ProcessorRegistry()
        for code, handler in handlers.items():
            registry.add(code, partial(handler, self))
        self._instance = Instance(
            f"gRPC client {self.id}",
            config.name_servers,
            tls=tls or False,
            keys=keys,
            producer_groups=lambda: self.topics,
            consumer_data=self._consumer_data if group else None,
            registry=registry,
            on_failure=self._fail,
            identity=identity,
        )
        self.upstream = Upstream(self._instance)
        self.calls = self.upstream.calls
        self.renewals = new_renewals(self.calls, config, renewal_queue, self.is_alive)
        self.cancelled_ms: int | None = None
        self.releases = Tasks()
        self._jobs = Tasks()

    def _consumer_data(self) -> ConsumerData:
        return ConsumerData(
            group_name=self.group,
            consume_type="CONSUME_POP",
            message_model="CLUSTERING",
            consume_from_where="CONSUME_FROM_LAST_OFFSET",
            subscription_data_set=[s.to_data() for s in self.subscriptions.values()],
        )

    def _fail(self) -> None:
        self.has_failed = True

    def touch(self) -> None:
        """Record that the client is alive."""
        self._last_call_ms = mono_ms()

    def is_alive(self) -> bool:
        """Whether its heartbeats arrive; a client without a connection may still be working."""
        return mono_ms() - self._last_call_ms < _MISSED_HEARTBEAT_MS[bool(self.streams)]

    def is_silent(self, now_ms: int) -> bool:
        """Whether the client has no Telemetry stream and has made no call for a long time."""
        return not self.streams and now_ms - self._last_call_ms > _SILENT_MS

    def add_stream(self, stream: Call) -> None:
        """Make a Telemetry stream the one that gets the requests of brokers."""
        self.streams = [*(other for other in self.streams if other is not stream), stream]
        self._set_reachable(True)

    def remove_stream(self, stream: Call) -> None:
        """Forget a Telemetry stream that has ended."""
        self.streams.remove(stream)
        self.update_registration()

    def publish(self, topics: Iterable[str]) -> None:
        """Add topics whose transaction checks the client wants."""
        published = self._published.union(topics)
        _check_topic_count(len(published))
        self._published = published

    def update_registration(self) -> None:
        """Register a producer for exactly the checks that can reach it; older brokers count all."""
        can_check = self.streams and self._is_reachable
        before, self.topics = (
            self.topics,
            set(filter(self.may_send, self._published if can_check else ())),
        )
        for topic in before - self.topics:
            self._instance.unregister_producer(topic)
        if new := self.topics - before:
            self.run(self._announce(new))

    def send_check(self, topic: str, command: bytes, on_arrival: Callable[[], None]) -> bool:
        """Send the producer a transaction check; False: it is not registered for the topic."""
        if topic not in self.topics or not self.may_send(topic):
            self.topics.add(topic)  # the broker thinks so
            self.update_registration()
            return False
        if self._check_timer is None:
            loop = asyncio.get_running_loop()
            self._check_timer = loop.call_later(_CONFIRM_S, self._set_reachable, False)
        stream = self.streams[-1]
        self._unconfirmed.append((stream, on_arrival))
        stream.send(command)
        stream.confirm(partial(self._confirm_checks, stream, on_arrival))
        return True

    def _confirm_checks(self, stream: Call, last: Callable[[], None]) -> None:
        """Report the arrival of a check, and of the earlier ones on its stream."""
        is_waiting = (stream, last) in self._unconfirmed
        while is_waiting:
            sent_on, on_arrival = self._unconfirmed.popleft()
            if sent_on is stream:
                on_arrival()
            is_waiting = on_arrival is not last
        self._set_reachable(True)

    def _set_reachable(self, is_reachable: bool) -> None:
        if self._check_timer is not None:
            self._check_timer.cancel()
        self._check_timer, self._is_reachable = None, is_reachable
        self.update_registration()

    def subscribe(self, subscriptions: Iterable[Subscription]) -> None:
        """Register new and changed subscriptions."""
        new: dict[str, Subscription] = {}
        for s in subscriptions:
            old = self.subscriptions.get(s.topic)
            if old is None or (old.expression, old.kind) != (s.expression, s.kind):
                new[s.topic] = s
        if new:
            added = sum(topic not in self.subscriptions for topic in new)
            _check_topic_count(len(self.subscriptions) + added)
            self.subscriptions |= new
            self.run(self._announce(new))

    async def _announce(self, topics: Iterable[str]) -> None:
        """Send heartbeats to the brokers of topics, as soon as there is a name server."""
        while True:
            try:
                await self.upstream.register(_OPEN_MS)
                break
            except NameServerUnreachable as e:
                log.warning("%s is not registered at the brokers yet: %s", self.id, e)
                await asyncio.sleep(_PAUSE_S)
        for topic in topics:
            try:
                await self.upstream.route(topic, _OPEN_MS)
            except ClientError as e:
                log.info("%s: %s", self.id, e)
        self._instance.send_heartbeats()

    def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a job in the background."""
        self._jobs.start(work)

    def follow(self, route: TopicRoute) -> None:
        """Refresh the producer's cached route if it differs from the shared connections' `route`.

        The new route causes a heartbeat to a new leader, which can then check transactions.
        """
        routes = self._instance.routes
        is_registered = route.topic in self.topics and self.upstream.is_open
        if is_registered and not route.same_as(routes.cached(route.topic)):
            routes.refresh_in_background(route.topic)

    async def close(self, end: End) -> None:
        """Stop renewing the client's messages, and unregister from the brokers."""
        self._published.clear()  # so that nothing registers it again
        await cancel_all(*self._jobs)
        unsettled = [held for held in self.renewals if held.is_handled]
        self.renewals.remove_all()
        receipts = [await held.current() for held in unsettled]
        if end is End.SHUTDOWN:
            await renew_last(self.calls, receipts, RELEASE_MS)
        elif end is End.STOP and self.is_alive():
            lasting = [receipt for receipt in receipts if receipt.outlasts_renewals]
            await renew_last(self.calls, lasting, self._last_renewal_ms)
        if self.cancelled_ms is not None:
            await asyncio.sleep((self.cancelled_ms + _LATE_POP_MS - mono_ms()) / 1000)
        await asyncio.gather(*self.releases)
        await self.upstream.close()


def _warn_of_unsettled(client: Client) -> None:
    """Name the messages of a vanished consumer: one that crashes it would return for ever."""
    if receipts := [held.message for held in client.renewals if held.is_handled]:
        log.warning(
            "%s of consumer group %s has vanished while it was handling %d messages. Unless it has"
            " settled them through another mqproxy, they return without using up a retry. If this"
            " repeats, one of them may crash the consumer: %s",
            client.id,
            client.group,
            len(receipts),
            "; ".join(receipt.place() for receipt in receipts[:_MAX_NAMED]),
        )


def _check_topic_count(count: int) -> None:
    if count > MAX_TOPICS:
        reason = f"the client uses {count} topics; the limit is {MAX_TOPICS}. Use several clients"
        raise Rejection(Code.BAD_REQUEST, reason)


class Clients:
    """The clients that are connected, or were a moment ago."""

    def __init__(self, config: ProxyConfig, tls: ClientTls | None, handlers: Handlers) -> None:
        self._config = config
        self._tls = tls
        self._handlers = handlers
        self._renewal_queue = RenewalQueue()
        # By client id, then by consumer group and account.
        self._clients: dict[str, dict[tuple[str, Credentials | None], Client]] = {}
        self._count = 0
        # The connections that producers share, by account.
        self._shared: dict[Credentials | None, Upstream] = {}
        self._closing = Tasks()
        self._timer: asyncio.TimerHandle | None = None

    def all(self) -> list[Client]:
        """Return all clients."""
        return [client for roles in self._clients.values() for client in roles.values()]

    def get(self, identity: Identity, group: str, keys: Credentials | None) -> Client:
        """Get or create a client.

        Args:
            identity: its id and language.
            group: its consumer group; "" for a producer.
            keys: the keys of its account.

        Raises:
            Rejection: there are too many clients.
        """
        client = self._clients.get(identity.client_id, {}).get((group, keys))
        if client is not None and client.has_failed:
            self.drop(client)
            client = None
        if client is None:
            if self._count >= self._config.max_clients:
                reason = (
                    f"this mqproxy serves {self._count} clients already; raise maxClients, or start"
                    " another mqproxy"
                )
                raise Rejection(Code.TOO_MANY_REQUESTS, reason)
            client = Client(
                identity, group, self._config, self._tls, keys, self._handlers, self._renewal_queue
            )
            self._clients.setdefault(client.id, {})[group, keys] = client
            self._count += 1
            role = f"consumes as {group}" if group else "sends"
            log.info("gRPC client %s (%s) %s", identity.client_id, identity.language, role)
        client.touch()
        return client

    def upstream_of_producer(
        self, identity: Identity, keys: Credentials | None, request_bytes: int
    ) -> Upstream:
        """Get or create a producer, and return the connections for a request of this size.

        Raises:
            Rejection: there are too many clients.
        """
        client = self.get(identity, "", keys)
        if request_bytes > _MAX_SHARED_BYTES:
            return client.upstream
        shared = self._shared.get(keys)
        if shared is None:
            instance = Instance(
                "mqproxy",
                self._config.name_servers,
                tls=self._tls or False,
                keys=keys,
                on_route=self._route_changed,
                on_failure=partial(self._close_shared, keys),
            )
            shared = self._shared[keys] = Upstream(instance)
        return shared

    def _route_changed(self, route: TopicRoute) -> None:
        if not route.provisional:
            sweep(self.all(), lambda client: client.follow(route))

    def find(self, client_id: str, keys: Credentials | None) -> list[Client]:
        """Return the clients of an account that have an id: usually one, or none."""
        return [c for c in self._clients.get(client_id, {}).values() if c.keys == keys]

    def drop(self, client: Client, end: End = End.OTHER) -> None:
        """Close a client in the background."""
        roles = self._clients.pop(client.id)
        if others := {role: other for role, other in roles.items() if other is not client}:
            self._clients[client.id] = others
        self._count -= 1
        self._closing.start(client.close(end))

    def _close_unused(self) -> None:
        """Close the shared connections of accounts without a client."""
        for keys in self._shared.keys() - {client.keys for client in self.all()}:
            self._close_shared(keys)

    def _close_shared(self, keys: Credentials | None) -> None:
        """Close the shared connections of an account; its next request opens new ones."""
        if shared := self._shared.pop(keys, None):
            self._closing.start(shared.close())

    def watch(self) -> None:
        """Drop silent clients and unused connections, and schedule the next check."""
        sweep(self.all(), self._drop_if_silent)
        self._close_unused()
        self._timer = asyncio.get_running_loop().call_later(_CHECK_S, self.watch)

    def _drop_if_silent(self, client: Client) -> None:
        if client.is_silent(mono_ms()) and client in self.find(client.id, client.keys):
            log.info("gRPC client %s has expired", client.id)
            _warn_of_unsettled(client)
            self.drop(client)

    async def close(self) -> None:
        """Close all clients."""
        if self._timer:
            self._timer.cancel()
        for client in self.all():
            self.drop(client, End.STOP)
        self._close_unused()
        await asyncio.gather(*self._closing, return_exceptions=True)
