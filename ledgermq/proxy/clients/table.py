"""The gRPC clients that are connected, or were a moment ago."""

import asyncio
from typing import Final, TypeVar

from ledgermq.base.budget import sweep
from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import Tasks
from ledgermq.client.consumer.renewal import RenewalQueue
from ledgermq.client.routing.instance import Identity
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.status import Code, Rejection
from ledgermq.proxy.upstream import Upstream
from ledgermq.remoting.acl.credentials import Credentials

from .client import Client, End
from .consumer import Consumer, ConsumerHandlers
from .producer import Producer, ProducerHandlers
from .shared import MAX_SHARED_REQUEST_BYTES, Shared

log = get_logger(__name__)

C = TypeVar("C", bound=Client)

_CHECK_S: Final = 5.0


class Clients:
    """Creates clients at their first call, and drops them when they leave or fall silent."""

    def __init__(
        self,
        config: ProxyConfig,
        tls: ClientTls | None,
        producer_handlers: ProducerHandlers,
        consumer_handlers: ConsumerHandlers,
    ) -> None:
        self._config = config
        self._tls = tls
        self._producer_handlers = producer_handlers
        self._consumer_handlers = consumer_handlers
        self._renewal_queue = RenewalQueue()
        # By client id and account, then by consumer group.
        self._by_id: dict[tuple[str, Credentials | None], dict[str, Client]] = {}
        # The connections of each client; after a failure they are not those in `_shared`.
        self._shared_of: dict[Client, Shared] = {}
        self._producers: set[Producer] = set()
        self._shared: dict[Credentials | None, Shared] = {}
        self._open: set[Shared] = set()
        self._closing = Tasks()
        self._timer: asyncio.TimerHandle | None = None

    def all(self) -> list[Client]:
        """Return all clients."""
        return list(self._shared_of)

    def find(self, client_id: str, keys: Credentials | None) -> list[Client]:
        """Return the clients of an account that have an id: usually one, or none."""
        return list(self._by_id.get((client_id, keys), {}).values())

    def producer(self, identity: Identity, keys: Credentials | None) -> Producer:
        """Get or create a producer.

        Raises:
            Rejection: there are too many clients.
        """
        if isinstance(known := self._get(identity, "", keys), Producer):
            return known
        shared = self._admit(keys)
        new = Producer(identity, self._config, self._tls, keys, self._producer_handlers)
        self._producers.add(new)
        return self._add(new, shared)

    def consumer(self, identity: Identity, group: str, keys: Credentials | None) -> Consumer:
        """Get or create a member of a consumer group.

        Raises:
            Rejection: there are too many clients.
        """
        if isinstance(known := self._get(identity, group, keys), Consumer):
            return known
        shared = self._admit(keys)
        new = Consumer(
            identity, group, self._config, shared, self._renewal_queue, self._consumer_handlers
        )
        return self._add(new, shared)

    def upstream_of_producer(
        self, identity: Identity, keys: Credentials | None, request_bytes: int
    ) -> Upstream:
        """Get or create a producer, and return the connections for a request of this size.

        Raises:
            Rejection: there are too many clients.
        """
        producer = self.producer(identity, keys)
        if request_bytes > MAX_SHARED_REQUEST_BYTES:
            return producer.upstream
        return self._shared_of[producer].upstream

    def _get(self, identity: Identity, group: str, keys: Credentials | None) -> Client | None:
        roles = self._by_id.get((identity.client_id, keys))
        client = roles.get(group) if roles else None
        if client is None:
            return None
        if client.has_failed or self._shared_of[client].has_failed:
            self.drop(client)
            return None
        client.touch()
        return client

    def _admit(self, keys: Credentials | None) -> Shared:
        """Count a new client, and return the connections of its account."""
        if (count := len(self._shared_of)) >= self._config.max_clients:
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

    def _add(self, client: C, shared: Shared) -> C:
        self._by_id.setdefault((client.id, client.keys), {})[client.group] = client
        self._shared_of[client] = shared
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
        self._closing.start(self._close(client, self._shared_of.pop(client), end))

    async def _close(self, client: Client, shared: Shared, end: End) -> None:
        try:
            await client.close(end)
        finally:
            shared.users -= 1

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
        if client.is_silent(mono_ms()) and client in self._shared_of:
            log.info("gRPC client %s has expired", client.id)
            self.drop(client, End.SILENT)

    async def close(self) -> None:
        """Close all clients."""
        if self._timer:
            self._timer.cancel()
        for client in self.all():
            self.drop(client, End.STOP)
        await asyncio.gather(*self._closing, return_exceptions=True)
        self._close_unused()
        await asyncio.gather(*self._closing, return_exceptions=True)
