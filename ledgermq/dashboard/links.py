"""The state of the link between two nodes of a group. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import combinations

from .drill import DrillState
from .history import DOWN, LEADER, Broker

# Two node ids, in order.
Ends = tuple[str, str]

# ACTIVE: it carries a leader's heartbeats and entries. IDLE: it is open, and nothing is expected.
# SLOW, CUT: by a drill. SILENT: it is open, but a node gets no response. AWAY: a node is down, or
# has no connection. UNKNOWN: neither node reports it.
ACTIVE, IDLE, SLOW, CUT, SILENT, AWAY, UNKNOWN = STATES = (
    "active", "idle", "slow", "cut", "silent", "away", "unknown"
)  # fmt: skip
PARTED = frozenset({CUT, SILENT})


def link_states(
    nodes: Iterable[str], brokers: Iterable[Broker], drill: DrillState | None
) -> dict[Ends, str]:
    """Return the state of each link. Some of the nodes may never have responded."""
    known = {broker.node: broker for broker in brokers}
    return {(a, b): _state((a, b), known, drill) for a, b in combinations(sorted(nodes), 2)}


def _state(ends: Ends, known: Mapping[str, Broker], drill: DrillState | None) -> str:
    brokers = [known[node] for node in ends if node in known]
    pair = frozenset(broker.address for broker in brokers)
    if drill and pair in drill.cuts:
        return CUT
    views = [
        (broker.info, ends[broker.node == ends[0]])
        for broker in brokers
        if broker.role != DOWN and broker.info.node
    ]
    is_closed = any(peer not in info.reached_at for info, peer in views)
    is_silent = any(peer in info.unheard for info, peer in views)
    if is_closed or any(b.role == DOWN for b in brokers) or (is_silent and len(brokers) < 2):
        return AWAY
    if is_silent:
        return SILENT
    if drill and pair in drill.delays_ms:
        return SLOW
    if not views:
        return UNKNOWN
    return ACTIVE if any(broker.role == LEADER for broker in brokers) else IDLE


def by_node(links: Collection[Ends]) -> dict[str, list[str]]:
    """Describe links with few nodes: the node with most of them comes first, with its peers."""
    found, left = {}, sorted(links)
    while left:
        [(node, _)] = Counter(end for ends in left for end in ends).most_common(1)
        found[node] = [ends[node == ends[0]] for ends in left if node in ends]
        left = [ends for ends in left if node not in ends]
    return found
