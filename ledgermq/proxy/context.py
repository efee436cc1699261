"""What the functions that answer calls share, and what they know about the caller."""

from dataclasses import dataclass

from ledgermq.client.routing.instance import Identity
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.clock import mono_ms

from .clients import Client, Clients
from .config import ProxyConfig
from .metadata import Metadata


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The parts of an endpoint that answer calls.

    Attributes:
        config: its configuration.
        metadata: what brokers say about topics and groups.
        clients: the connected clients.
    """

    config: ProxyConfig
    metadata: Metadata
    clients: Clients


@dataclass(frozen=True, slots=True)
class Caller:
    """The client that has sent a call.

    Attributes:
        endpoint: see there.
        identity: as the client calls itself.
        keys: of its account.
        deadline_ms: when it stops waiting, on the clock of `mono_ms`.
    """

    endpoint: Endpoint
    identity: Identity
    keys: Credentials | None
    deadline_ms: int

    @property
    def left_ms(self) -> int:
        """How long the client still waits."""
        return max(self.deadline_ms - mono_ms(), 1)

    async def producer(self) -> Client:
        """Return the client as a producer, connected to the cluster.

        Raises:
            NameServerUnreachable: no name server answered.
        """
        return await self.consumer("")

    async def consumer(self, group: str) -> Client:
        """Return the client as a consumer of a group; see `producer`."""
        client = self.endpoint.clients.get(self.identity, group, self.keys)
        await client.open(self.left_ms)
        return client
