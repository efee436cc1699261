"""The nodes of each deployment, with their ports and files, and the links between them.

A link has the names of its ends, the dialling one first: "n0-n1" between brokers, "n0-namesrv",
"clients-n0", "clients-namesrv", "clients-group" to the group address, and "clients-proxy" to
mqproxy, which itself dials as a client. The proxies of a broker listen on the odd offsets from its
port, which nothing else uses.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from ledgermq.local.errors import WrongArgumentError
from ledgermq.local.toxiproxy.api import Api, Link

from .settings import LINK_HOST, LOCAL_HOST, Settings

NAME_SERVER, PROXY, RELAY, TOXIPROXY = "namesrv", "proxy", "relay", "toxiproxy"
CLIENTS, GROUP = "clients", "group"
FIRST_GROUP = "RaftNode00"
_GROUP_SIZE = 3
_MASTER_PORT, _MEMBER_PORT = 10911, 30911
# From the first broker's port. It is not 8474, so that a user's own toxiproxy can run there.
_API_OFFSET = 9


@dataclass(frozen=True, slots=True)
class Node:
    """A name server, a broker, the endpoint for gRPC clients, the relay, or toxiproxy.

    Attributes:
        name: "namesrv", "proxy", "relay", "toxiproxy", a master's "broker-a", its slave's
            "broker-a-s", or a member's "n0" or "RaftNode01-n0". Two name servers are "s0" and "s1".
        module: what `python -m` runs; "" for toxiproxy.
        group: the broker's name, which is also its group's; "" for the others.
        role: brokerRole of a master or slave, else "".
        store: its data; the endpoint has none.
        peers: dLegerPeers of a group's member, else "".
        raft_port: the Raft port of a group's member, else None.
        extra_conf: lines added to its configuration; they win.
        group_port: the port of the group address, which the group's members share; else None.
        name_servers: the addresses that the node dials, unless they are those of the settings.
    """

    name: str
    module: str
    port: int
    conf: Path
    logs: Path
    store: Path
    group: str = ""
    role: str = ""
    peers: str = ""
    raft_port: int | None = None
    extra_conf: str = ""
    group_port: int | None = None
    name_servers: str = ""

    @property
    def metrics_port(self) -> int:
        """The port of its figures for Prometheus."""
        return self.port + 2

    @property
    def raft_id(self) -> str:
        """The member's dLegerSelfId."""
        return self.name.rpartition("-")[2]

    @property
    def broker_id(self) -> int:
        """The id of a master or a slave, or that of a member while it does not lead."""
        return int(self.raft_id[1:]) + 1 if self.peers else int(self.role == "SLAVE")


def nodes_of(settings: Settings) -> list[Node]:
    """Return the nodes of a deployment, the name server first."""
    endpoint = [proxy(settings)] if settings.proxy_port else []
    relays = [relay(settings)] if settings.relay_port else []
    links = [toxiproxy(settings)] if settings.toxiproxy else []
    return [*name_servers_of(settings), *brokers_of(settings), *endpoint, *relays, *links]


def name_servers_of(settings: Settings) -> list[Node]:
    """Return the name servers."""
    first = name_server(settings)
    if settings.name_servers == 1:
        return [first]
    return [
        replace(
            first,
            name=f"s{number}",
            port=port,
            conf=first.conf.with_name(f"s{number}.conf"),
            logs=first.logs.with_name(f"s{number}"),
            # The next name server listens on the port for its metrics.
            extra_conf=f"kvConfigPath={first.store}/s{number}.json\nmetricsPromExporterPort=0\n",
        )
        for number, port in enumerate(settings.namesrv_ports)
    ]


def brokers_of(settings: Settings) -> list[Node]:
    """Return the brokers of a deployment."""
    if settings.has_group:
        groups = range(2 if settings.deployment == "two-groups" else 1)
        return [member(settings, g, place) for g in groups for place in range(settings.group_size)]
    names = ["broker-a", "broker-b", "broker-a-s", "broker-b-s"]
    count = {"single": 1, "2m-noslave": 2}.get(settings.deployment, len(names))
    return [_plain(settings, number, name) for number, name in enumerate(names[:count])]


def find_node(settings: Settings, name: str) -> Node:
    """Return a node by name; a member of the first group may be called RaftNode00-n0 too.

    Raises:
        WrongArgumentError: the deployment has no such node.
    """
    nodes = {node.name: node for node in nodes_of(settings)}
    if node := nodes.get(name.removeprefix("RaftNode00-")):
        return node
    raise WrongArgumentError(f"No node is called '{name}'. Known:\n  {' '.join(nodes)}")


def name_server(settings: Settings) -> Node:
    """Return the name server."""
    return Node(
        name=NAME_SERVER,
        module="ledgermq.namesrv",
        port=settings.namesrv_port,
        conf=settings.folder / "conf" / "namesrv.conf",
        logs=settings.folder / "logs" / NAME_SERVER,
        store=settings.folder / NAME_SERVER,
    )


def proxy(settings: Settings) -> Node:
    """Return the endpoint for gRPC clients."""
    return _mqproxy(settings, PROXY, settings.proxy_port)


def relay(settings: Settings) -> Node:
    """Return the relay for classic clients."""
    return _mqproxy(settings, RELAY, settings.relay_port)


def toxiproxy(settings: Settings) -> Node:
    """Return the toxiproxy server; its port is that of its API."""
    logs = settings.folder / "logs" / TOXIPROXY
    return Node(
        name=TOXIPROXY,
        module="",
        port=(settings.broker_port or _MEMBER_PORT) + _API_OFFSET,
        conf=settings.folder / "conf" / f"{TOXIPROXY}.json",
        logs=logs,
        store=logs,
    )


def _mqproxy(settings: Settings, name: str, port: int) -> Node:
    logs = settings.folder / "logs" / name
    return Node(
        name=name,
        module="ledgermq.proxy",
        port=port,
        conf=settings.folder / "conf" / f"{name}.conf",
        logs=logs,
        store=logs,
    )


# Ports are 10 apart, because a broker also listens on port - 2, and port + 1 is for its slaves.
def _plain(settings: Settings, number: int, name: str) -> Node:
    master = "SYNC_MASTER" if settings.deployment == "2m-2s-sync" else "ASYNC_MASTER"
    return Node(
        name=name,
        module="ledgermq.broker",
        port=(settings.broker_port or _MASTER_PORT) + 10 * number,
        conf=settings.folder / "conf" / f"{name}.conf",
        logs=settings.folder / "logs" / name,
        store=settings.folder / name,
        group=name.removesuffix("-s"),
        role="SLAVE" if name.endswith("-s") else master,
    )


def member(settings: Settings, group: int, place: int) -> Node:
    """Return a broker of a group; both numbers count from 0."""
    first = settings.dledger_port + _GROUP_SIZE * group
    name = f"RaftNode01-n{place}" if group else f"n{place}"
    first_port = (settings.broker_port or _MEMBER_PORT) + 10 * _GROUP_SIZE * group
    port = first_port + 10 * place
    peers = [f"{settings.host}:{first + i}" for i in range(settings.group_size)]
    if settings.toxiproxy:
        others = (i for i in range(settings.group_size) if i != place)
        for number, other in enumerate(others):
            peers[other] = f"{LOCAL_HOST}:{_link_port(port, number)}"
    linked = (f"{LINK_HOST}:{_link_port(port, i)}" for i in range(settings.name_servers))
    return Node(
        name=name,
        module="ledgermq.broker",
        port=port,
        conf=settings.folder / "conf" / f"broker-{name}.conf",
        logs=settings.folder / "logs" / name,
        store=settings.folder / f"node{group}{place}",
        group=f"RaftNode0{group}",
        peers=";".join(f"n{i}-{address}" for i, address in enumerate(peers)),
        raft_port=first + place,
        # It and its port - 2 are unused between the ports of the first two members.
        group_port=first_port + 6 if settings.group_address else None,
        name_servers=";".join(linked) if settings.client_links else "",
    )


def _link_port(dialler_port: int, number: int) -> int:
    return dialler_port + 1 + 2 * number


def links_of(settings: Settings) -> dict[str, Link]:
    """Return the links that pass through toxiproxy, by name."""
    api = Api(toxiproxy(settings).port)
    brokers, links = {node.name for node in brokers_of(settings)}, {}
    for dialler, end, listen, port in _ways(settings) if settings.toxiproxy else ():
        # A broker responds on the link that it has dialled, so no Raft message flows downstream.
        name, stream = f"{dialler}-{end}", "upstream" if {dialler, end} <= brokers else "downstream"
        links[name] = Link(api, name, listen, f"{settings.host}:{port}", stream)
    return links


def _ways(settings: Settings) -> Iterator[tuple[str, str, str, int]]:
    """Yield the two ends of each link, the address of its proxy, and the port behind that."""
    brokers, name_servers = brokers_of(settings), name_servers_of(settings)
    for node in brokers:
        dialled = dict(peer.split("-", 1) for peer in node.peers.split(";"))
        for other in brokers:
            if other.group == node.group and other is not node and other.raft_port:
                yield node.name, other.name, dialled[other.raft_id], other.raft_port
    if not settings.client_links:
        return
    for node in brokers:
        for server, address in zip(name_servers, node.name_servers.split(";"), strict=True):
            yield node.name, server.name, address, server.port
    ports = {node.name: node.port for node in (*name_servers, *brokers)}
    ports |= {PROXY: settings.proxy_port, GROUP: brokers[0].group_port or 0}
    for name, port in ports.items():
        if port:
            yield CLIENTS, name, f"{LINK_HOST}:{port}", port
