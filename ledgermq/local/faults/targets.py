"""Finds the nodes that a user names, also by their roles."""

from collections.abc import Collection, Sequence

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import FIRST_GROUP, Node, find_node
from ledgermq.local.cluster.obstacles import no_leader
from ledgermq.local.cluster.state import look
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.errors import NotRunningError, TrialError, WrongArgumentError

from .healing import settle
from .signals import was_leader

LEADER, FOLLOWER = ROLES = ("leader", "follower")
_ELECTION_S = 5.0


def check_group(cluster: Cluster, group: str) -> None:
    """Check the name of a broker group.

    Raises:
        WrongArgumentError: the cluster has no such group.
    """
    if group not in cluster.groups:
        raise WrongArgumentError(
            f"No broker group is called '{group}'. Known: {' '.join(cluster.groups)}"
        )


def named(cluster: Cluster, name: str, group: str = "") -> Node:
    """Return a node by its name; within `group`, a member is also found as "n0".

    Raises:
        WrongArgumentError: there is no such node, or it is in another group.
    """
    node = next((n for n in cluster.members(group) if n.raft_id == name), None)
    node = node or find_node(cluster.settings, name)
    if group and node.group not in {"", group}:
        raise WrongArgumentError(f"{name} is not in {group}. Omit --group.")
    return node


def find(cluster: Cluster, word: str, group: str = "", besides: Collection[Node] = ()) -> Node:
    """Return the node for a name or a role; a follower is one that works, and is not in `besides`.

    Raises:
        TrialError: no node has this name or role.
    """
    if word not in ROLES:
        return named(cluster, word, group)
    group = _electing_group(cluster, group)
    if not any(map(cluster.pid, cluster.members(group))):
        raise NotRunningError(f"No node of group {group} runs here.")
    state, _ = settle(cluster, group, timeout_s=_ELECTION_S)
    leader = state.leader(group)
    if word == LEADER:
        if leader is None:
            raise TrialError(no_leader(cluster.settings, state, group))
        return leader.node
    others = [m for m in state.members(group) if m is not leader and m.node not in besides]
    if not (working := [each for each in others if each.works]):
        status = next_command(cluster.settings, "status")
        raise TrialError(f"{group} has no further follower that works. See: {status}")
    return min(working, key=lambda each: len(state.cut_from(each.name))).node


def find_all(cluster: Cluster, words: Sequence[str], group: str = "") -> list[Node]:
    """Return a node for each name or role; each "follower" is one that no other word names.

    Raises:
        TrialError: no node has one of these names or roles.
    """
    taken = [named(cluster, word, group) for word in words if word not in ROLES]
    found: list[Node] = []
    for word in words:
        found.append(find(cluster, word, group, besides=[*taken, *found]))
    return found


def find_paused(cluster: Cluster, word: str, group: str = "") -> list[Node]:
    """Return the node with this name, or the paused brokers that had this role at their pause.

    Raises:
        TrialError: there is none.
    """
    if word not in ROLES:
        return [named(cluster, word, group)]
    group = _electing_group(cluster, group)
    paused = [each.node for each in look(cluster, ()).members(group) if each.is_paused]
    if found := [node for node in paused if was_leader(cluster, node) == (word == LEADER)]:
        return found
    if not paused:
        raise TrialError(f"No node of {group} is paused.")
    command = next_command(cluster.settings, "resume", paused[0].name)
    raise TrialError(f"No paused node is known to have been a {word} of {group}. Try: {command}")


def _electing_group(cluster: Cluster, group: str) -> str:
    if not cluster.settings.has_group:
        raise WrongArgumentError(
            f"'{cluster.settings.deployment}' has neither leaders nor followers. Name a broker:"
            f" {' '.join(cluster.names)}"
        )
    return group or FIRST_GROUP
