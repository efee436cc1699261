"""Ends the pauses, partitions and delays of a cluster, and waits for its nodes to catch up."""

import time
from collections.abc import Callable, Sequence

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.cluster.state import NodeState, State, look
from ledgermq.tooling.waiting import wait_for

from . import network, signals

SETTLE_S = 15.0


def heal(cluster: Cluster, group: str = "") -> None:
    """End the faults of a group, or all; dead nodes stay dead, and the user's toxics stay."""
    concerned = [*cluster.members(group), cluster.toxiproxy] if group else cluster.nodes
    # The removal of a toxic waits for a receiver that is paused.
    signals.resume(cluster, [node for node in cluster.running() if node in concerned])
    network.remove_own_toxics(cluster, group)


def follows(each: NodeState, leader: NodeState, index: int) -> bool:
    """Whether a broker is in its leader's term, and knows that an entry is committed."""
    own, leaders = each.status, leader.status
    return bool(own and leaders and own.term == leaders.term and own.commit_index >= index)


def settle(
    cluster: Cluster, group: str, awaited: Sequence[Node] = (), timeout_s: float = SETTLE_S
) -> tuple[State, Callable[[NodeState], bool]]:
    """Wait until a group has a leader, and these members have what that had committed.

    It does not wait for what the remaining faults prevent.

    Returns:
        The last state, and a function that tells whether a member has caught up.
    """
    end_s = time.monotonic() + timeout_s
    # By term, the entry that its leader had committed when it was first seen.
    wanted: dict[int, int] = {}

    def has_caught_up(state: State, each: NodeState) -> bool:
        leader = state.leader(group)
        if leader is None or leader.status is None:
            return False
        index = wanted.setdefault(leader.status.term, leader.status.commit_index)
        return follows(each, leader, index)

    def settled() -> State | None:
        state = look(cluster, cluster.members(group))
        if not state.has_majority(group) or time.monotonic() > end_s:
            return state
        leader = state.leader(group)
        members = (state.nodes[node.name] for node in awaited)
        if leader and all(has_caught_up(state, m) for m in members if state.reaches(leader, m)):
            return state
        return None

    last = wait_for(settled, timeout_s) or look(cluster, cluster.members(group))
    return last, lambda each: has_caught_up(last, each)
