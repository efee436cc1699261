"""Breaks and repairs a local cluster for the dashboard, with the faults of the commands."""

import asyncio
import logging
import threading
from contextlib import ExitStack, closing
from typing import override

from ledgermq.dashboard.drill import SLOW_MS, Drill, DrillNode, DrillState, LoadState
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.cluster.state import NodeState, look
from ledgermq.local.errors import WrongArgumentError
from ledgermq.local.faults import healing, network, signals
from ledgermq.local.faults.proxying import is_restarting, with_proxies
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.load import Load

from .load import finish, own_load

log = logging.getLogger(__name__)


class ClusterDrill(Drill):
    """The brokers of one cluster; commands may change its deployment and its faults meanwhile."""

    def __init__(self, cluster: Cluster) -> None:
        self._settings = cluster.settings
        self._proxying = threading.Lock()
        self._is_adding_proxies = False
        self._load: Load | None = None
        self._load_state = "ended"
        self._load_lock, self._load_stack = threading.Lock(), ExitStack()

    def close(self) -> None:
        """End the load; the faults stay."""
        self._load_stack.close()

    def _cluster(self) -> Cluster:
        return Cluster(self._settings.stored())

    @override
    async def state(self) -> DrillState | None:
        return await asyncio.to_thread(self._state)

    def _state(self) -> DrillState | None:
        cluster = self._cluster()
        # The page would be outdated while this waits for a toxiproxy that has just been paused.
        state, addresses = look(cluster, (), timeout_s=6), cluster.addresses
        # Another cluster may have these ports, as through a tunnel or in a container.
        if all(each.pid is None for each in state.nodes.values()):
            return None
        nodes = {}
        for node in cluster.brokers:
            member, each = node.raft_id if node.peers else "", state.nodes[node.name]
            nodes[addresses[node.name]] = DrillNode(
                node.group, member, _word(each), is_restarting(cluster, node), each.is_proxied
            )
        load = None
        if self._load:
            counts = self._load.counts
            figures = counts.acknowledged, counts.received, counts.repeated, counts.lost
            untested = tuple(group for group in cluster.groups if group not in self._load.tested)
            load = LoadState(self._load_state, *figures, self._load.problem, untested)
        return DrillState(
            nodes,
            frozenset(frozenset(addresses[name] for name in pair) for pair in state.cuts),
            {frozenset(addresses[n] for n in pair): ms for pair, ms in state.delays_ms.items()},
            _word(state.nodes[cluster.toxiproxy.name]) if cluster.toxiproxy else "",
            self._is_adding_proxies and not cluster.toxiproxy,
            load,
            all(state.nodes[node.name].works for node in cluster.name_servers),
        )

    @override
    async def do(self, what: str, address: str = "", other: str = "") -> None:
        await asyncio.to_thread(self._do, what, address, other)

    def _do(self, what: str, address: str, other: str) -> None:
        with closing(self._cluster()) as cluster:
            if what == "heal":
                healing.heal(cluster, _broker(cluster, address).group if address else "")
            elif what == "repair_toxiproxy" and (proxy := cluster.toxiproxy):
                _break_process(cluster, "resume" if cluster.pid(proxy) else "start", proxy)
            elif what == "load":
                self._start_load(cluster)
            elif what == "stop_load":
                self._stop_load(cluster)
            elif what in {"isolate", "cut", "slow"}:
                self._break_links(cluster, what, address, other)
            else:
                _break_process(cluster, what, _broker(cluster, address))

    def _break_links(self, cluster: Cluster, what: str, address: str, other: str) -> None:
        node = _broker(cluster, address)
        is_pair = what == "cut" or (what == "slow" and other)
        pairs = (
            network.pair_of(node, _broker(cluster, other))
            if is_pair
            else network.around(cluster, [node])
        )
        with self._proxying:
            try:
                proxied = with_proxies(cluster, self._note_proxying, [node.group])
            finally:
                self._is_adding_proxies = False
            with closing(proxied):
                if what == "slow":
                    network.latency(proxied, pairs, SLOW_MS)
                else:
                    network.cut(proxied, network.uncut(proxied, pairs))

    def _note_proxying(self, text: str) -> None:
        self._is_adding_proxies = True
        log.info("%s", text)

    def _start_load(self, cluster: Cluster) -> None:
        with self._load_lock:
            if self._load_state == "ended":
                self._load, _ = self._load_stack.enter_context(own_load(cluster))
                self._load_state = "runs"

    def _stop_load(self, cluster: Cluster) -> None:
        def check(load: Load) -> None:
            try:
                with self._load_stack:
                    finish(cluster, load)
            except CommandError as e:
                load.problem = str(e)
            finally:
                self._load_state = "ended"

        with self._load_lock:
            if self._load and self._load_state == "runs":
                self._load_state = "checks"
                threading.Thread(target=check, args=(self._load,), daemon=True).start()


def _word(each: NodeState) -> str:
    return "runs" if each.works else "paused" if each.is_paused else "ended"


def _broker(cluster: Cluster, address: str) -> Node:
    for node in cluster.brokers:
        if cluster.addresses[node.name] == address:
            return node
    raise WrongArgumentError(f"The local cluster has no broker at '{address}'. Reload the page.")


def _break_process(cluster: Cluster, what: str, node: Node) -> None:
    if what == "kill":
        cluster.kill([node])
    elif what == "pause":
        signals.pause(cluster, [node])
    elif what == "resume":
        signals.resume(cluster, [node])
    elif what == "start":
        cluster.restart(node)
    else:
        raise WrongArgumentError(f"There is no drill '{what}'.")
