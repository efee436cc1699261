"""The state of a cluster at one moment, as its processes, brokers and proxies report it."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import combinations
from typing import Any

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.local.toxiproxy.api import CUT, DELAY, TIMEOUT_S, ApiError, is_own
from ledgermq.tooling import processes

from .layout import TOXIPROXY, Node
from .view import ClusterView

# The names of two brokers.
Pair = frozenset[str]


@dataclass(frozen=True, slots=True)
class NodeState:
    """A node; only a broker that has responded has a status.

    Attributes:
        is_proxied: it is a broker that reaches the other members through toxiproxy.
    """

    node: Node
    pid: int | None
    is_paused: bool = False
    status: BrokerStatus | None = None
    is_proxied: bool = False

    @property
    def name(self) -> str:
        """The node's name."""
        return self.node.name

    @property
    def works(self) -> bool:
        """Whether it runs and is not paused."""
        return self.pid is not None and not self.is_paused


@dataclass(frozen=True, slots=True)
class State:
    """All nodes by name, and the faults of their links.

    Attributes:
        delays_ms: the delay of each slowed pair, in each direction.
        users_toxics: by the dialling broker, what others have done to its links, in words.
    """

    nodes: Mapping[str, NodeState]
    cuts: frozenset[Pair] = frozenset()
    delays_ms: Mapping[Pair, int] = field(default_factory=dict)
    users_toxics: Mapping[str, Sequence[str]] = field(default_factory=dict)

    def members(self, group: str) -> list[NodeState]:
        """Return the brokers of a group."""
        return [each for each in self.nodes.values() if each.node.group == group]

    def has_links(self, *brokers: NodeState) -> bool:
        """False while one of these brokers needs a toxiproxy that does not work."""
        return not any(each.is_proxied for each in brokers) or self.nodes[TOXIPROXY].works

    def cut_from(self, name: str) -> list[str]:
        """Return the brokers from which a partition separates this one."""
        return [other for other in self.nodes if frozenset((name, other)) in self.cuts]

    def reaches(self, one: NodeState, other: NodeState) -> bool:
        """Whether both work, and no partition separates them; a node reaches itself."""
        is_linked = (
            self.has_links(one, other) and frozenset((one.name, other.name)) not in self.cuts
        )
        return one.works and other.works and (one is other or is_linked)

    def reaches_majority(self, one: NodeState) -> bool:
        """Whether a broker could lead its group. A leader knows members that were added."""
        known = {each.node.raft_id: each for each in self.members(one.node.group)}
        voters = set(known)
        if (status := one.status) and status.match_indexes:
            voters = {status.node, *status.match_indexes} - {*status.learners}
        reached = [v for v in voters if v not in known or self.reaches(one, known[v])]
        return 2 * len(reached) > len(voters)

    def has_majority(self, group: str) -> bool:
        """Whether a group can have a leader."""
        return any(map(self.reaches_majority, self.members(group)))

    def leader(self, group: str) -> NodeState | None:
        """Return the leader that takes messages; one that is cut off may not know its end yet."""
        terms = {
            status.term: each
            for each in self.members(group)
            if (status := each.status) and status.role == "LEADER" and status.is_active
            if self.reaches_majority(each)
        }
        return terms[max(terms)] if terms else None


def look(
    cluster: ClusterView, asked: Iterable[Node] | None = None, timeout_s: float = TIMEOUT_S
) -> State:
    """Return the present state, with the status of the brokers in `asked`; by default of all.

    It has no faults of links if toxiproxy does not respond within `timeout_s`.
    """
    tables = {node: cluster.status(node) for node in (cluster.brokers if asked is None else asked)}
    nodes = {}
    for node in cluster.nodes:
        pid, table = cluster.pid(node), tables.get(node)
        is_paused = pid is not None and processes.is_paused(pid)
        status = BrokerStatus(table) if table else None
        nodes[node.name] = NodeState(node, pid, is_paused, status, cluster.dials_proxies(node))
    with suppress(ApiError):  # It is starting or ending, or has just been paused.
        if api := cluster.api():
            return _with_toxics(nodes, cluster, api.proxies(timeout_s))
    return State(nodes)


def _with_toxics(
    nodes: Mapping[str, NodeState], cluster: ClusterView, proxies: Mapping[str, Mapping[str, Any]]
) -> State:
    cuts: set[Pair] = set()
    delays_ms: dict[Pair, int] = {}
    users_toxics: dict[str, list[str]] = {}
    for pair in combinations(cluster.names, 2):
        for dialler, end in (pair, pair[::-1]):
            if (name := f"{dialler}-{end}") not in cluster.links:
                continue
            proxy, theirs = proxies.get(name), users_toxics.setdefault(dialler, [])
            if not proxy or not proxy["enabled"]:
                theirs.append(f"link {name} is {'disabled' if proxy else 'removed'}")
            for toxic in proxy["toxics"] if proxy else ():
                if not is_own(toxic):
                    theirs.append(f"link {name} has the toxic {toxic['name']!r}")
                elif toxic["type"] == CUT:
                    cuts.add(frozenset(pair))
                elif toxic["type"] == DELAY:
                    delays_ms[frozenset(pair)] = toxic["attributes"]["latency"]
    return State(nodes, frozenset(cuts), delays_ms, users_toxics)
