"""Kills, pauses and starts the brokers of a trial cluster, for the dashboard."""

import asyncio
import signal
from collections.abc import Mapping

from ledgermq.base.override import override
from ledgermq.dashboard.routes import Drill

from . import processes
from .cluster import Cluster
from .layout import Node


class ClusterDrill(Drill):
    """The brokers of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        host = cluster.settings.host
        self._nodes = {f"{host}:{node.port}": node for node in cluster.nodes if node.group}

    @override
    def states(self) -> Mapping[str, str]:
        return {address: self._state(node) for address, node in self._nodes.items()}

    def _state(self, node: Node) -> str:
        pid = self._cluster.pid(node)
        if pid is None:
            return "ended"
        return "paused" if processes.is_paused(pid) else "runs"

    @override
    async def do(self, what: str, address: str) -> None:
        nodes = [self._nodes[address]]
        if what == "kill":
            await asyncio.to_thread(self._cluster.kill, nodes)
        elif what == "start":
            await asyncio.to_thread(self._cluster.spawn, nodes)
        else:
            number = signal.SIGSTOP if what == "pause" else signal.SIGCONT
            self._cluster.send_signal(nodes, number)
