"""The command `ledgermq status`."""

import json
import sys
import time
from contextlib import closing
from typing import NamedTuple

import click

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import NAME_SERVER, RELAY, TOXIPROXY
from ledgermq.local.cluster.obstacles import cuts_of, no_leader
from ledgermq.local.cluster.state import NodeState, State, look
from ledgermq.local.errors import NotRunningError
from ledgermq.tooling import processes

from .current import nothing_runs, stored_settings

_WATCH_S = 1.0
_LINE = "{:<15} {:<15} {:<8} {:<6} {:<7} {:<5} {:<8} {:<10} {}"
_TITLES = ("NODE", "ROLE", "PID", "PORT", "MEMORY", "TERM", "LAST", "COMMITTED", "FAULT")
_SERVICES = {NAME_SERVER: "name server", RELAY: "relay", TOXIPROXY: "toxiproxy"}


class Row(NamedTuple):
    """A line of the table, and an object of `--json`; None is not known."""

    node: str
    group: str | None
    role: str
    pid: int | None
    port: int
    memory_mb: int | None
    term: int | None
    last: int | None
    committed: int | None
    fault: str


@click.command()
@click.option("--watch", is_flag=True, help="Repeat it every second, until Ctrl-C.")
@click.option("--json", "as_json", is_flag=True, help="Print a list of objects, in one line.")
def status(*, watch: bool, as_json: bool) -> None:
    """Show each process with its role, each broker's log, and the faults in effect."""
    while True:
        # Another command may have changed the deployment.
        with closing(Cluster(stored_settings())) as cluster:
            is_complete = print_status(cluster, as_json=as_json, clears=watch and not as_json)
        if not watch:
            sys.exit(0 if is_complete else NotRunningError.exit_code)
        time.sleep(_WATCH_S)


def print_status(cluster: Cluster, *, as_json: bool = False, clears: bool = False) -> bool:
    """Print the table, and why a group has no majority; return whether all processes run."""
    # Leaders are asked last, or under load their followers would seem to be ahead of them.
    first = look(cluster)
    leaders = [leader.node for group in cluster.groups if (leader := first.leader(group))]
    responding = [each.node for each in first.nodes.values() if each.status]
    state = look(cluster, sorted(responding, key=leaders.__contains__))
    rows = rows_of(cluster, state) if cluster.settings.run.is_dir() else []
    if clears:
        click.clear()
    if as_json:
        click.echo(json.dumps([row._asdict() for row in rows]))
    elif rows:
        click.echo("\n".join(_LINE.format(*c).rstrip() for c in (_TITLES, *map(_cells, rows))))
    if not any(row.pid for row in rows):
        click.echo(nothing_runs(cluster.settings), err=True)
        return False
    if cluster.settings.has_group and not as_json:
        for group in (group for group in cluster.groups if not state.has_majority(group)):
            click.echo(no_leader(cluster.settings, state, group), err=True)
    return all(row.pid for row in rows)


def rows_of(cluster: Cluster, state: State) -> list[Row]:
    """Return a row for each node, also for a dead one."""
    is_asked = [
        each.works and each.node.group and not _is_member(each) for each in state.nodes.values()
    ]
    ids = cluster.broker_ids() if any(is_asked) else {}
    rows = []
    for each in state.nodes.values():
        node, log = each.node, each.status if _is_member(each) else None
        rows.append(
            Row(
                node.name,
                node.group or None,
                _role(each, ids.get(node.name)),
                each.pid,
                node.port,
                processes.memory_mb(each.pid) if each.pid else None,
                log.term if log else None,
                log.last_index if log else None,
                log.commit_index if log else None,
                "; ".join(_faults(state, each)),
            )
        )
    return rows


def _is_member(each: NodeState) -> bool:
    """Whether it has responded as a member of a broker group."""
    return bool(each.status and each.status.node)


def _role(each: NodeState, listed_id: int | None) -> str:
    node = each.node
    if not each.works:
        return "paused" if each.is_paused else "down"
    if not node.group:
        return _SERVICES.get(node.name, "gRPC endpoint")
    if each.status and each.status.node:
        role = each.status.role.lower()
        return f"follower ({node.broker_id})" if role == "follower" else role
    if listed_id is None:
        return "not registered"
    if node.peers:
        return "no response"
    return f"slave ({listed_id})" if listed_id else "master"


def _faults(state: State, each: NodeState) -> list[str]:
    found = [] if each.works else ["paused" if each.is_paused else "down"]
    if not state.has_links(each):
        found.append("no links without toxiproxy")
    if others := cuts_of(state, each.name):
        found.append(f"cut off from {', '.join(others)}")
    delays_ms = {name: state.delays_ms.get(frozenset((each.name, name))) for name in state.nodes}
    found += [f"{ms} ms to {name}" for name, ms in delays_ms.items() if ms]
    return [*found, *state.users_toxics.get(each.name, ())]


def _cells(row: Row) -> list[object]:
    memory = None if row.memory_mb is None else f"{row.memory_mb} MB"
    values = (row.node, row.role, row.pid, row.port, memory, row.term, row.last, row.committed)
    return [*("-" if value is None else value for value in values), row.fault]
