"""What all connections of the relay share."""

from dataclasses import dataclass, field
from secrets import randbits

from ledgermq.base.clock import wall_ms
from ledgermq.base.net.addresses import join_address
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.base.tasks import Tasks
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.metrics import RelayCounts
from ledgermq.remoting.acl.white_addresses import read_host
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.message.ids import UniqueIdMaker, pack_host
from ledgermq.remoting.relay_links import Dialler, LinkPool
from ledgermq.remoting.shared_limits import MemoryLimit

from .directory import Directory


@dataclass(slots=True)
class Context:
    """The shared parts.

    Attributes:
        route_links: the links to name servers that clients share.
        memory: limits the requests that the relay keeps for a repeat.
        access_ip: the IP address of the host in `remotingAccessAddr`, if that is set.
        keys: makes unique keys for sends. Sidecars share addresses and process ids, so it has none.
    """

    config: ProxyConfig
    directory: Directory
    dialler: Dialler
    route_links: LinkPool
    tasks: Tasks
    memory: MemoryLimit
    counts: RelayCounts
    access_ip: str = ""
    keys: UniqueIdMaker = field(
        default_factory=lambda: UniqueIdMaker(bytes(4), randbits(64), wall_ms)
    )

    def addresses(self, client: Connection, dialled: tuple[str, int] | None) -> dict[str, str]:
        """Return where a client reaches each broker group; `dialled`: where it has reached us."""
        host, shift = self._advertised(client)
        if dialled:
            host, shift = dialled[0], dialled[1] - int(client.local.rpartition(":")[2])
        groups = self.directory.groups.values()
        return {group.name: join_address(host, group.port + shift) for group in groups}

    def store_host(self, client: Connection, port: int) -> bytes:
        """Return where a client reaches a port, packed as in records."""
        host, shift = self._advertised(client)
        return pack_host(join_address(self.access_ip or host, port + shift))

    def _advertised(self, client: Connection) -> tuple[str, int]:
        """Return the host that clients dial, and how much higher their ports are than ours."""
        host, port = self.config.access_address
        return host or self.own_ip(client), port - self.config.remoting_listen_port

    def own_ip(self, client: Connection) -> str:
        """Return where a client was accepted. Tunnels end at ::1, which C++ cannot parse."""
        ip = ip_of(client.local)
        return "127.0.0.1" if ip == "::1" and self.config.host in EVERY_ADDRESS else ip


def ip_of(address: str) -> str:
    """Return the IP address of "ip:port"; "" if it is not verified."""
    return str(read_host(address.rpartition(":")[0]) or "")
