"""Pauses and slows processes by signals."""

import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.remoting.bodies.route import ROLE
from ledgermq.tooling.waiting import wait_for

from .fault import Fault

# A slowed process gets 5 % of the time. Its pauses are too short for an election timeout.
_PAUSED_S, _RUNNING_S = 0.38, 0.02
_SIGNAL_S = 0.3


def pause(cluster: Cluster, nodes: Sequence[Node]) -> Fault:
    """Stop processes with SIGSTOP: they send nothing, and their connections stay open."""
    for node in filter(cluster.works, nodes):
        if node.peers and cluster.status(node).get(ROLE) == "LEADER":
            _mark(cluster, node).touch()
        else:
            _mark(cluster, node).unlink(missing_ok=True)
    cluster.send_signal(nodes, signal.SIGSTOP)
    wait_for(lambda: not any(map(cluster.works, nodes)) or None, _SIGNAL_S)
    return Fault((node.name for node in nodes), lambda: resume(cluster, nodes))


def resume(cluster: Cluster, nodes: Sequence[Node]) -> None:
    """Let paused processes continue."""
    cluster.send_signal(nodes, signal.SIGCONT)
    for node in nodes:
        _mark(cluster, node).unlink(missing_ok=True)


def was_leader(cluster: Cluster, node: Node) -> bool:
    """Whether a paused broker led its group at the time of `pause`."""
    return _mark(cluster, node).exists()


def _mark(cluster: Cluster, node: Node) -> Path:
    return cluster.settings.run / f"{node.name}.paused-leader"


@contextmanager
def slowed(cluster: Cluster, node: Node) -> Iterator[None]:
    """Stop and continue a node's present process in turn, while the block runs."""
    pid, over = cluster.pid(node), threading.Event()

    def throttle() -> None:
        while not over.wait(_RUNNING_S) and cluster.pid(node) == pid:
            cluster.send_signal([node], signal.SIGSTOP)
            over.wait(_PAUSED_S)
            cluster.send_signal([node], signal.SIGCONT)

    cluster.send_signal([node], signal.SIGCONT)  # raises here if the process is another user's
    thread = threading.Thread(target=throttle, name=f"slow {node.name}")
    try:
        thread.start()
        yield
    finally:
        over.set()
        thread.join()
