"""Several ledgermq groups of three brokers that share one name server."""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support import wait_until
from tests.support.cluster import Cluster, Launcher

from . import PeerError
from .ours import settings

_START_TIMEOUT_S = 60.0


class Groups:
    """Running groups; the names of their brokers are `GROUP/NODE`."""

    def __init__(self, clusters: Mapping[str, Cluster]) -> None:
        self._clusters = clusters
        first = next(iter(clusters.values()))
        self.name_server = first.name_server
        self.name_server_pid = first.name_servers[0].pid

    @property
    def brokers(self) -> dict[str, int]:
        """Ids of the brokers' processes by name."""
        return {f"{name}/{n.name}": n.pid for name, c in self._clusters.items() for n in c.nodes}

    @property
    def processes(self) -> dict[str, int]:
        """Ids of all processes by name."""
        return self.brokers | {"namesrv0": self.name_server_pid}

    def leaders(self) -> list[str]:
        """Return the names of the brokers that accept writes."""
        return [
            f"{name}/{node.name}"
            for name, cluster in self._clusters.items()
            for node in cluster.nodes
            if node.address == cluster.broker_ids(name).get(0)
        ]

    def create_topic(self, topic: str, queues: int) -> None:
        """Do nothing: the load generator creates its topics in all groups."""


@contextmanager
def running(folder: Path, count: int, launcher: Launcher) -> Iterator[Groups]:
    """Start `count` groups with ASYNC_FLUSH, and wait for their leaders.

    Raises:
        PeerError: a broker has ended by itself.
    """
    clusters: dict[str, Cluster] = {}
    with ExitStack() as stack:
        shared = Cluster(folder / "name-server", brokers=0, launcher=launcher)
        stack.callback(shared.stop, 0)
        shared.restart(shared.name_servers[0])
        for name in (f"RaftNode{number:03d}" for number in range(count)):
            conf = settings("ASYNC_FLUSH", {"brokerName": name, "dLegerGroup": name})
            cluster = Cluster(folder / name, name_servers=0, extra_conf=conf, launcher=launcher)
            cluster.name_servers = shared.name_servers
            stack.callback(cluster.stop, 0)
            for node in cluster.nodes:
                cluster.spawn(node)
            clusters[name] = cluster
        groups = Groups(clusters)
        wait_until(lambda: len(shared.listed()) == len(groups.brokers), _START_TIMEOUT_S, "brokers")
        wait_until(lambda: len(groups.leaders()) == count, _START_TIMEOUT_S, "all leaders")
        yield groups
        if ended := [n for cluster in clusters.values() for n in cluster.nodes if not n.alive]:
            raise PeerError("\n".join(f"{n.name} ended by itself\n{n.log_tail()}" for n in ended))
