"""A broker group whose links all pass through toxiproxy.

A link has the names of its ends, the dialling one first: "n0-n1" between brokers, "n0-s1" from a
broker to a name server, "clients-n0", "clients-s1", "clients-group" to the group address, and
"clients-proxy" to mqproxy, which itself dials as a client. Every process listens on HOST. Each
dialling end has a loopback address of its own, where the proxies of its links listen; only Linux
has these addresses without configuration. Their ports are those of the processes, but 10 higher
between brokers, which listen for each other on all addresses.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from ledgermq.base.errors import LedgerMQError
from ledgermq.local.cluster import FIRST_GROUP, Cluster
from ledgermq.local.layout import PROXY, Node, member, name_server, proxy
from ledgermq.local.name_server import Groups, NameServer, Server
from ledgermq.local.ports import release_block
from ledgermq.local.settings import LOCAL_HOST as HOST
from ledgermq.local.settings import Settings, on_free_ports
from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request

if TYPE_CHECKING:
    from toxiproxy.proxy import Proxy

    from .toxiproxy import ToxiproxyServer

CLIENTS, GROUP = "clients", "group"
_PEER_PORTS_ON = 10
_LOG_LINES = 40


def link_host(dialler: str) -> str:
    """Return the loopback address at which the proxies of a dialling end listen."""
    return "127.0.0.2" if dialler == CLIENTS else f"127.0.1.{int(dialler[1:]) + 1}"


class Field(Cluster):
    """A broker group and two name servers, with a proxy on every link.

    Args:
        folder: folder for all files.
        server: the proxy server; None: no links, programs connect directly.
        size: number of brokers.
        extra_conf: lines added to each broker's configuration.
        grpc: also run mqproxy.

    Attributes:
        links: the proxies by name.
        mqproxy: the endpoint for gRPC clients; None without `grpc`.
        small: the broker whose disk has faults of its own, which may end it; None if none has.
    """

    def __init__(
        self,
        folder: Path,
        server: "ToxiproxyServer | None" = None,
        *,
        size: int = 3,
        extra_conf: str = "",
        grpc: bool = False,
    ) -> None:
        super().__init__(on_free_ports(folder, grpc=grpc))
        self.links: dict[str, Proxy] = {}
        self.small: Node | None = None
        self._has_proxies = server is not None
        self.name_servers = [_name_server(self.settings, number) for number in range(2)]
        members = [member(self.settings, 0, place) for place in range(size)]
        self.brokers = [self._configured(node, members, extra_conf) for node in members]
        self.nodes = [*self.name_servers, *self.brokers]
        self.mqproxy: Node | None = None
        if grpc:
            dialled = self.name_servers_for(CLIENTS)
            self.mqproxy = replace(proxy(self.settings), name_servers=dialled)
            self.nodes.append(self.mqproxy)
        self._servers = {node.name: Server(f"{HOST}:{node.port}") for node in self.brokers}
        self._lists = [NameServer(f"{HOST}:{node.port}") for node in self.name_servers]
        if server is not None:
            for name, listen, target in self._ways():
                self.links[name] = server.proxy(name, listen, target)

    def _configured(self, node: Node, members: Sequence[Node], extra_conf: str) -> Node:
        """Return a broker that reaches the others at the addresses of its links."""
        peers = {n.name: f"{self._host_for(node.name)}:{self._peer_port(n)}" for n in members}
        peers[node.name] = f"{HOST}:{node.raft_port}"
        clients = self._host_for(CLIENTS)
        address = f"groupAddress={clients}:{node.group_port}\n" if node.group_port else ""
        return replace(
            node,
            peers=";".join(f"{name}-{address}" for name, address in peers.items()),
            extra_conf=f"bindAddress={HOST}\n"
            f"brokerIP1={clients}\n{address}"
            f"namesrvAddr={self.name_servers_for(node.name)}\n"
            f"{extra_conf}\n",
        )

    def _ways(self) -> Iterator[tuple[str, str, str]]:
        """Yield name, listening address and target of each link."""
        for dialler in (CLIENTS, *self.names):
            host = self._host_for(dialler)
            for node in self.nodes:
                name, port, target = f"{dialler}-{node.name}", node.port, node.port
                if node.raft_port and dialler != CLIENTS:
                    port, target = self._peer_port(node), node.raft_port
                if node.name != dialler and (node.name != PROXY or dialler == CLIENTS):
                    yield name, f"{host}:{port}", f"{HOST}:{target}"
        if shared := self.brokers[0].group_port:
            yield f"{CLIENTS}-{GROUP}", f"{self._host_for(CLIENTS)}:{shared}", f"{HOST}:{shared}"

    # --- addresses -----------------------------------------------------------------------------

    def _host_for(self, dialler: str) -> str:
        """Return the address at which `dialler` reaches all others."""
        return link_host(dialler) if self._has_proxies else HOST

    def _peer_port(self, node: Node) -> int:
        """Return the port at which the other brokers reach a broker."""
        assert node.raft_port
        return node.raft_port + (_PEER_PORTS_ON if self._has_proxies else 0)

    def name_servers_for(self, dialler: str) -> str:
        """Return the addresses at which `dialler` reaches the name servers."""
        host = self._host_for(dialler)
        return ";".join(f"{host}:{node.port}" for node in self.name_servers)

    def between(self, some: Iterable[str], others: Iterable[str]) -> "list[Proxy]":
        """Return the links between two sets of ends, in both directions."""
        pairs = [(a, b) for a in some for b in others if a != b]
        names = {f"{a}-{b}" for a, b in pairs} | {f"{b}-{a}" for a, b in pairs}
        return [self.links[name] for name in sorted(names & self.links.keys())]

    @property
    def addresses(self) -> dict[str, str]:
        """The addresses at which clients reach the brokers, by name."""
        return {node.name: f"{self._host_for(CLIENTS)}:{node.port}" for node in self.brokers}

    @property
    def endpoint(self) -> str:
        """The address at which gRPC clients reach mqproxy; its routes repeat what they dialled."""
        return f"{self._host_for(CLIENTS)}:{self.settings.proxy_port}"

    @property
    def names(self) -> list[str]:
        """Names of the brokers."""
        return [node.name for node in self.brokers]

    # --- what runs -----------------------------------------------------------------------------

    def _groups(self) -> Groups | None:
        """Return the brokers of a name server that lists a leader; a restarted one lists none."""
        answers = [server.groups() for server in self._lists]
        led = (groups for groups in answers if 0 in (groups or {}).get(FIRST_GROUP, {}))
        return next(led, answers[0])

    def _check_ports(self, nodes: Sequence[Node]) -> None:
        """Check nothing: the ports are reserved, and the proxies listen on them too."""

    def status(self, node: Node) -> dict[str, str]:
        """Return the status of a broker; it is empty without a response."""
        try:
            reply = self._servers[node.name].ask(request(RequestCode.GET_BROKER_RUNTIME_INFO))
        except (OSError, LedgerMQError):
            return {}
        return KVTable.decode(reply.body).table

    def log_end(self, node: Node) -> int | None:
        """Return the end of a broker's log in bytes, or None without an answer."""
        status = self.status(node)
        return int(status["commitLogMaxOffset"]) if status else None

    def last_lines(self, nodes: Iterable[Node]) -> str:
        """Return the ends of all logs of some nodes, for error messages."""
        parts = []
        for node in nodes:
            parts.append(f"==== {node.name}, port {node.port}, pid {self.pid(node)}")
            for path in sorted(node.logs.glob("*.log")):
                if lines := path.read_text("utf-8", "replace").splitlines()[-_LOG_LINES:]:
                    parts += [f"---- {path}", *lines]
        return "\n".join(parts)

    def stop(self) -> list[Node]:
        """Stop all processes and return the nodes that ran; the data stays."""
        stopped = super().stop()
        for server in (*self._servers.values(), *self._lists):
            server.close()
        release_block(self.settings.namesrv_port)
        return stopped


def _name_server(settings: Settings, number: int) -> Node:
    first, name = name_server(settings), f"s{number}"
    return replace(
        first,
        name=name,
        # The first broker listens on the port between them.
        port=first.port + 2 * number,
        conf=first.conf.with_name(f"{name}.conf"),
        logs=first.logs.with_name(name),
        extra_conf=f"bindAddress={HOST}\nkvConfigPath={first.store}/{name}.json\n"
        # The next name server listens on the port for its figures.
        "metricsPromExporterPort=0\n",
    )
