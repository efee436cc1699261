"""The nodes of each deployment, with their ports and files."""

from dataclasses import dataclass
from pathlib import Path

from .errors import WrongArgumentError
from .settings import Settings

NAME_SERVER, PROXY, RELAY = "namesrv", "proxy", "relay"
_GROUP_SIZE = 3
_MASTER_PORT, _MEMBER_PORT = 10911, 30911


@dataclass(frozen=True, slots=True)
class Node:
    """A name server, a broker, the endpoint for gRPC clients, or the relay.

    Attributes:
        name: "namesrv", "proxy", "relay", a master's "broker-a", its slave's "broker-a-s", or a
            member's "n0" or "RaftNode01-n0".
        module: what `python -m` runs.
        group: the broker's name, which is also its group's; "" for the others.
        role: brokerRole of a master or slave, else "".
        store: its data; the endpoint has none.
        peers: dLegerPeers of a group's member, else "".
        raft_port: the Raft port of a group's member, else None.
        extra_conf: lines added to its configuration; they win.
        group_port: the port of the group address, which the group's members share; else None.
        name_servers: the addresses that the endpoint dials, unless they are those of the settings.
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


def nodes_of(settings: Settings) -> list[Node]:
    """Return the nodes of a deployment, the name server first."""
    endpoint = [proxy(settings)] if settings.proxy_port else []
    relays = [relay(settings)] if settings.relay_port else []
    return [name_server(settings), *brokers_of(settings), *endpoint, *relays]


def brokers_of(settings: Settings) -> list[Node]:
    """Return the brokers of a deployment."""
    if settings.has_group:
        groups = range(2 if settings.deployment == "two-groups" else 1)
        return [member(settings, g, place) for g in groups for place in range(_GROUP_SIZE)]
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
    return Node(
        name=name,
        module="ledgermq.broker",
        port=first_port + 10 * place,
        conf=settings.folder / "conf" / f"broker-{name}.conf",
        logs=settings.folder / "logs" / name,
        store=settings.folder / f"node{group}{place}",
        group=f"RaftNode0{group}",
        peers=";".join(f"n{i}-{settings.host}:{first + i}" for i in range(_GROUP_SIZE)),
        raft_port=first + place,
        # It and its port - 2 are unused between the ports of the first two members.
        group_port=first_port + 6 if settings.group_address else None,
    )
