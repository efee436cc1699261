"""The gRPC clients that are connected, or were a moment ago."""

import asyncio
from typing import Final

from ledgermq.base.budget import sweep
from ledgermq.base.clock import mono_ms
from ledgermq.base.last_entries import LastEntries
from ledgermq.base.logger import get_logger
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import Tasks, gather
from ledgermq.client.consumer.pop.renewal import RenewalQueue
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.status import Code, Rejection
from ledgermq.remoting.acl.credentials import Credentials

from .client import Client, End
from .consumer import Consumer, ConsumerHandlers
from .producer import Producer, ProducerHandlers
from .shared import Shared
from .traits import Traits

log = get_logger(__name__)


_CHECK_S: Final = 5.0
_MAX_STARTING: Final = 4096


class Clients:
    """Creates clients at their first call, and drops them when they leave or fall silent.

    Attributes:
        starting: by connection, the unknown client that has asked for a route there. A client
            that starts does that, and then sends its settings; one that reconnects has its routes.
    """

    def __init__(
        self,
        config: ProxyConfig,
        tls: ClientTls | None,
        producer_handlers: ProducerHandlers,
        consumer_handlers: ConsumerHandlers,
    ) -> None:
        self.starting = LastEntries[str, str](_MAX_STARTING)
        self._config = config
        self._tls = tls
        self._producer_handlers = producer_handlers
        self._consumer_handlers = consumer_handlers
        self._renewal_queue = RenewalQueue()
        # By client id and account, then by consumer group.
        self._by_id: dict[tuple[str, Credentials | None], dict[str, Client]] = {}
        self._all: dict[Client, None] = {}
        self._producers: set[Producer] = set()
        self._shared: dict[Credentials | None, Shared] = {}
        self._open: set[Shared] = set()
        self._closing = Tasks()
        self._timer: asyncio.TimerHandle | None = None

    def all(self) -> list[Client]:
        """Return all clients."""
        return list(self._all)

    def find(self, client_id: str, keys: Credentials | None) -> list[Client]:
        """Return the clients of an account that have an id: usually one, or none."""
        return list(self._by_id.get((client_id, keys), {}).values())

    def get(self, client_id: str, group: str, keys: Credentials | None) -> Client | None:
        """Return a working member of a consumer group, or for "" a producer, and `touch` it."""
        roles = self._by_id.get((client_id, keys))
        client = roles.get(group) if roles else None
        if client is None:
            return None
        if client.has_failed or client.shared.has_failed:
            self.drop(client)
            return None
        client.touch()
        return client

    def add_producer(self, client_id: str, traits: Traits, keys: Credentials | None) -> Producer:
        """Create a producer that `get` has not found; raise `Rejection` if there are too many."""
        shared = self._admit(keys)
        new = Producer(client_id, traits, self._config, self._tls, shared, self._producer_handlers)
        self._producers.add(new)
        return self._add(new)

    def add_consumer(
        self, client_id: str, traits: Traits, group: str, keys: Credentials | None
    ) -> Consumer:
        """Like `add_producer`, for a member of a consumer group."""
        shared, queue = self._admit(keys), self._renewal_queue
        return self._add(
            Consumer(client_id, traits, group, self._config, shared, queue, self._consumer_handlers)
        )

    def _admit(self, keys: Credentials | None) -> Shared:
        """Count a new client, and return the connections of its account."""
        if (count := len(self._all)) >= self._config.max_clients:
            reason = (
                f"this mqproxy serves {count} clients already; raise maxClients, or start another"
                " mqproxy"
            )
            raise Rejection(Code.TOO_MANY_REQUESTS, reason)
        shared = self._shared.get(keys)
        if shared is None or shared.has_failed:
            codes = self._consumer_handlers.keys()
            shared = Shared(self._config, self._tls, keys, codes, self._route_changed)
            self._shared[keys] = shared
            self._open.add(shared)
        shared.users += 1
        return shared

    def _add[C: Client](self, client: C) -> C:
        self._by_id.setdefault((client.id, client.keys), {})[client.group] = client
        self._all[client] = None
        role = f"consumes as {client.group}" if client.group else "sends"
        log.info("gRPC client %s (%s) %s", client.id, client.language, role)
        return client

    def _route_changed(self, route: TopicRoute) -> None:
        if not route.provisional:
            sweep(list(self._producers), lambda producer: producer.follow(route))

    def drop(self, client: Client, end: End = End.OTHER) -> None:
        """Close a client in the background."""
        roles = self._by_id[client.id, client.keys]
        del roles[client.group]
        if not roles:
            del self._by_id[client.id, client.keys]
        self._producers -= {client}
        del self._all[client]
        self._closing.start(self._close(client, end))

    async def _close(self, client: Client, end: End) -> None:
        try:
            await client.close(end)
        finally:
            client.shared.users -= 1

    def _close_unused(self) -> None:
        for shared in [shared for shared in self._open if not shared.users]:
            self._open.remove(shared)
            if self._shared.get(shared.keys) is shared:
                del self._shared[shared.keys]
            self._closing.start(shared.close())

    def watch(self) -> None:
        """Drop silent clients and unused connections, and schedule the next check."""
        sweep(self.all(), self._drop_if_silent)
        self._close_unused()
        self._timer = asyncio.get_running_loop().call_later(_CHECK_S, self.watch)

    def _drop_if_silent(self, client: Client) -> None:
        if client.is_silent(mono_ms()) and client in self._all:
            log.info("gRPC client %s has expired", client.id)
            self.drop(client, End.SILENT)

    async def close(self) -> None:
        """Close all clients."""
        if self._timer:
            self._timer.cancel()
        for client in self.all():
            self.drop(client, End.STOP)
        await gather(*self._closing, return_exceptions=True)
        self._close_unused()
        await gather(*self._closing, return_exceptions=True)
