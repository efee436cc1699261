"""What the handlers of gRPC calls share, and what they know about the calling client."""

from dataclasses import dataclass

from msgspec import Struct

from ledgermq.base.clock import mono_ms
from ledgermq.client.routing.instance import Identity
from ledgermq.remoting.acl.credentials import Credentials

from .clients.consumer import Consumer
from .clients.table import Clients
from .config import ProxyConfig
from .metadata import Metadata
from .upstream import Upstream


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The parts of an mqproxy that the handlers use.

    Attributes:
        config: its configuration.
        metadata: the settings of topics and consumer groups.
        clients: the connected clients.
    """

    config: ProxyConfig
    metadata: Metadata
    clients: Clients


class Caller(Struct):
    """The client that has made a call.

    Attributes:
        endpoint: the mqproxy that serves it.
        identity: the id and the language that the client reports.
        keys: the keys of its account.
        deadline_ms: when the response is due, on the clock of `mono_ms`.
    """

    endpoint: Endpoint
    identity: Identity
    keys: Credentials | None
    deadline_ms: int

    @property
    def left_ms(self) -> int:
        """The time until the deadline; at least 1 ms."""
        return max(self.deadline_ms - mono_ms(), 1)

    def producer(self, request_bytes: int) -> Upstream:
        """Return the connections for a producer's request of this size; they may not be open."""
        return self.endpoint.clients.upstream_of_producer(self.identity, self.keys, request_bytes)

    def consumer(self, group: str) -> Consumer:
        """Return the client as a member of a consumer group; its connections may not be open."""
        return self.endpoint.clients.consumer(self.identity, group, self.keys)

    async def connected_consumer(self, group: str) -> Consumer:
        """Like `consumer`, but connected to the cluster.

        Raises:
            NameServerUnreachable: no name server responded.
        """
        client = self.consumer(group)
        await client.shared.upstream.open(self.left_ms)
        return client
