"""The check of `mqadmin doctor` for former nodes of a broker group that still run."""

from collections.abc import Callable, Iterator, Mapping
from shlex import quote

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.remoting.bodies.route import ClusterInfo, FormerNode

from .finding import Finding


def former_nodes(infos: Mapping[str, ClusterInfo]) -> dict[str, FormerNode]:
    """Return the nodes that any name server keeps out of its routes, by address."""
    return {a: n for info in infos.values() for a, n in (info.lmq_former_nodes or {}).items()}


def sides_of(infos: Mapping[str, ClusterInfo], name: str) -> tuple[list[str], list[str]]:
    """Return the routed and the diverged nodes of a group, at the first name server with any."""
    for info in infos.values():
        nodes, group = info.lmq_former_nodes or {}, info.broker_addr_table.get(name)
        if kept_out := [a for a, n in nodes.items() if n.has_diverged and n.broker_name == name]:
            return sorted(group.broker_addrs.values() if group else ()), sorted(kept_out)
    return [], []


def findings(
    infos: Mapping[str, ClusterInfo],
    statuses: Mapping[str, object],
    command: Callable[[str], str],
) -> Iterator[Finding]:
    """Yield a finding for each group with former nodes; `statuses` are those of these nodes."""
    nodes = former_nodes(infos)
    for name in sorted({node.broker_name for node in nodes.values() if node.has_diverged}):
        in_routes, kept_out = sides_of(infos, name)
        kind = "copies" if any(nodes[address].is_copy for address in kept_out) else "originals"
        choose = command(f"chooseSide -b {quote(name)} --keep <address>")
        yield Finding(
            f"the group {name} has two sides",
            "Its stores were copied, and both the originals and the copies have gone on working."
            " Neither side is fenced, and each may have messages that the other lacks",
            f"in the routes: {', '.join(in_routes) or 'none'}; kept out, the {kind}:"
            f" {', '.join(f'{a} ({_state(statuses.get(a))})' for a in kept_out)}",
            "If the side that is kept out is for staging, correct its namesrvAddr. Otherwise keep"
            f" one side, which fences the other: {choose}",
        )
    nodes = {address: node for address, node in nodes.items() if not node.has_diverged}
    for name in sorted({node.broker_name for node in nodes.values()}):
        former = {a: statuses.get(a) for a in sorted(nodes) if nodes[a].broker_name == name}
        groups = [info.broker_addr_table.get(name) for info in infos.values()]
        routed = {a for group in filter(None, groups) for a in group.broker_addrs.values()}
        term = max(nodes[address].successor_term for address in former)
        are_fenced = all(isinstance(s, BrokerStatus) and s.fenced for s in former.values())
        yield Finding(
            f"former nodes of the group {name} run",
            "The group has continued without their stores, after --bootstrap, a restore or a move. "
            + (
                "They are fenced, but may have acknowledged messages that the group lacks"
                if are_fenced
                else "They are in no route, but clients with an old one can still send to them"
            ),
            f"the group since term {term}: {', '.join(sorted(routed - former.keys())) or 'down'};"
            f" former: {', '.join(f'{a} ({_state(status)})' for a, status in former.items())}",
            "If one is still a member, restart it with the group's dLegerPeers. Stop the former"
            " nodes, and keep their stores. On their machines, list the messages"
            f" that only they have: {command('fencedMessages -c <broker.conf>')}. If they are the"
            " right ones, stop the others instead, and see mqadmin help unfenceStore",
        )


def _state(status: object) -> str:
    if not isinstance(status, BrokerStatus):
        return "no response"
    return "fenced" if status.fenced else f"{status.role.lower()} in term {status.term}"
