"""Describes what a group cannot repair by itself; each function returns "" if all is well."""

from .member_list import configured, is_no_majority
from .server import LogServer


def about_copy(node: LogServer) -> str:
    """Return why a copied store elects no leader."""
    core, away = node.core, ", ".join(node.members.unreachable)
    if core.leader is not None or not away or not node.is_unchecked_copy:
        return ""
    return (
        f"no leader: the store of {core.self_id} is a copy, which may lack acknowledged"
        f" {core.names.entries}, so the election needs all nodes. Start {away}. If that is not"
        f" possible, restart the node with the longest log once with {core.names.recover_start}"
    )


def about_wait(node: LogServer) -> str:
    """Return why this node takes part in no election although the others may run."""
    core, names = node.core, node.core.names
    if core.leader is not None:
        return ""
    if core.is_promised:
        return (
            f"no leader: {names.election_timeout} of {core.self_id} was lowered, and a leader may"
            " still rely on the former value. Wait: the node votes"
            f" {node.earlier_election_ms / 1000:.0f} s after its start, and a restart begins that"
            " time again"
        )
    if moved := node.members.unreachable_at_former_addresses:
        return (
            f"no leader: {core.self_id} uses the addresses in its log, because the members were"
            f" changed, and {names.peers} has other ones for {', '.join(moved)}. If all nodes have"
            f" moved, stop them, and start each once with {names.recover_start}"
        )
    return ""


def about_releases(node: LogServer) -> str:
    """Return which members run a release that this node refuses."""
    return node.members.release_refusal


def about_bootstrap(node: LogServer) -> str:
    """Return how to continue with this log after too many stores were lost."""
    core, stranded, names = node.core, node.ledger.stranded, node.core.names
    if not core.needs_operator or node.members.is_outdated:
        return ""
    # A removed node is not in its own list.
    places = {core.self_id: node.config.members[core.self_id]}
    places |= {i: (member.host, member.port) for i, member in node.members.now.items()}
    rest = ""
    if stranded and stranded.begin:
        rest = ". It lacks only its oldest log files, and continues with all the others"
    elif stranded and stranded.first.log_index <= node.ledger.marks.mark.index:
        rest = (
            f". It refuses that without {names.set_aside}, because the group would lose the entries"
            f" {stranded.first.log_index} to {stranded.last} behind the damage"
        )
    if node.has_removed_early:
        rest += (
            f". It has removed log files early, and refuses that: to lose their {names.entries},"
            f" {names.force}"
        )
    return (
        "no leader: too many nodes of this group have an empty or damaged store. Bring their"
        " disks back, and start a node whose removal was interrupted. If that is not possible,"
        f" restart all nodes with {configured(places).setting(names)}, and last"
        f" {core.self_id}, which has the longest log, once with {names.recover_start}{rest}"
    )


def about_peers(node: LogServer) -> str:
    """Return why the configuration names too few members."""
    config, members, names = node.config, node.members, node.core.names
    if not is_no_majority(len(config.members), len(members.voters)):
        return ""
    return (
        f"{names.peers} of {config.raft.self_id} names {len(config.members)} of the group's"
        f" {len(members.voters)} members: after the loss of its disk, it could start a second"
        f" group. Write {members.newest.setting(names)} into its {names.program}, and restart it"
    )
