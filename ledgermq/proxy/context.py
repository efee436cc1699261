"""What the handlers of gRPC calls share, and what they know about the calling client."""

from dataclasses import dataclass
from typing import Final

from msgspec import Struct

from ledgermq.base.clock import mono_ms
from ledgermq.remoting.acl.credentials import Credentials

from .clients.consumer import Consumer
from .clients.producer import Producer
from .clients.send_history import RetryFields, SendHistory
from .clients.shared import MAX_SHARED_REQUEST_BYTES
from .clients.table import Clients
from .clients.traits import Traits
from .config import ProxyConfig
from .metadata import Metadata
from .upstream import Upstream

# mqproxy stops waiting this long before the client, so that the client gets the error text.
MARGIN_MS: Final = 100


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


class Caller(Struct, gc=False):
    """The client that has made a call.

    Attributes:
        endpoint: the mqproxy that serves it.
        client_id: the id that the client reports.
        traits: how its library behaves.
        keys: the keys of its account.
        deadline_ms: when the response is due, on the clock of `mono_ms`.
        remote: "host:port" of its connection.
    """

    endpoint: Endpoint
    client_id: str
    traits: Traits
    keys: Credentials | None
    deadline_ms: int
    remote: str

    @property
    def left_ms(self) -> int:
        """The time until the deadline; at least 1 ms."""
        return max(self.deadline_ms - mono_ms(), 1)

    def producer(self) -> Producer:
        """Return the client as a producer.

        Raises:
            Rejection: it is new, and there are too many clients.
        """
        clients = self.endpoint.clients
        known = clients.get(self.client_id, "", self.keys)
        if isinstance(known, Producer):
            return known
        return clients.add_producer(self.client_id, self.traits, self.keys)

    def upstream(self, request_bytes: int) -> Upstream:
        """Return the connections for a producer's request of this size; they may not be open."""
        client = self.producer()
        is_large = request_bytes > MAX_SHARED_REQUEST_BYTES
        return client.upstream if is_large else client.shared.upstream

    def start_send(self, history: SendHistory, msg_id: str) -> RetryFields:
        """Record the send of a message in the producer's history."""
        # The client's own timeout comes a margin after the deadline.
        return history.start(self.remote, msg_id, mono_ms(), self.deadline_ms + MARGIN_MS // 2)

    def consumer(self, group: str) -> Consumer:
        """Like `producer`, as a member of a consumer group; its connections may not be open."""
        clients = self.endpoint.clients
        known = clients.get(self.client_id, group, self.keys)
        if isinstance(known, Consumer):
            return known
        return clients.add_consumer(self.client_id, self.traits, group, self.keys)

    async def connected_consumer(self, group: str) -> Consumer:
        """Like `consumer`, but connected to the cluster.

        Raises:
            NameServerUnreachable: no name server responded.
        """
        client = self.consumer(group)
        await client.shared.upstream.open(self.left_ms)
        return client
