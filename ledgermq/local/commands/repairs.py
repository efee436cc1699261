"""The commands that end faults: `resume`, `heal` and `restart`."""

import time
from collections.abc import Collection

import click

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import find_node
from ledgermq.local.cluster.obstacles import cuts_of, listed, no_leader, start_command
from ledgermq.local.cluster.state import NodeState, State, look
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.faults import healing, signals, targets

from .current import running_cluster, stored_settings
from .effects import leads
from .faults import cluster_with, group_option, require_running


@click.command()
@click.argument("name", metavar="NODE")
@group_option
def resume(name: str, group: str) -> None:
    """Resume a paused node: a name such as n1, leader, follower or namesrv."""
    cluster = cluster_with(group)
    nodes = targets.find_paused(cluster, name, group)
    require_running(cluster, nodes[0])
    if cluster.works(nodes[0]):
        click.echo(f"{nodes[0].name} is not paused.")
        return
    begun_s, names = time.monotonic(), [node.name for node in nodes]
    signals.resume(cluster, nodes)
    click.echo(f"Resumed {listed(names)}.")
    for each in cluster.groups:
        if nodes[0].group == each or nodes[0] == cluster.toxiproxy:
            _tell_group(cluster, each, names, begun_s)


@click.command()
def heal() -> None:
    """End the partitions, delays and pauses; dead nodes and your own toxics stay."""
    cluster = running_cluster()
    begun_s = time.monotonic()
    paused = [each.name for each in look(cluster, ()).nodes.values() if each.is_paused]
    # A paused toxiproxy does not list its toxics.
    signals.resume(cluster, [node for node in cluster.nodes if node == cluster.toxiproxy])
    before = look(cluster, ())
    healing.heal(cluster)
    isolated = [name for name in cluster.names if cuts_of(before, name)]
    delays = ["-".join(sorted(pair)) for pair in before.delays_ms]
    ended = [
        *([f"Resumed {listed(paused)}."] if paused else []),
        *([f"Ended the partition of {listed(isolated)}."] if isolated else []),
        *([f"Ended the delay of {listed(delays)}."] if delays else []),
    ]
    click.echo(" ".join(ended) or "No partition, delay or pause is in effect.")
    for text in (text for texts in before.users_toxics.values() for text in texts):
        click.echo(f"Your own change stays: {text}.")
    for group in cluster.groups:
        _tell_group(cluster, group, {*paused, *isolated}, begun_s)
    if dead := [node.name for node in cluster.nodes if not cluster.pid(node)]:
        are, them = ("is", "it") if len(dead) == 1 else ("are", "them")
        click.echo(f"{listed(dead)} {are} down. To start {them}: {start_command(cluster.settings)}")


def _tell_group(cluster: Cluster, group: str, healed: Collection[str], begun_s: float) -> None:
    """Wait until a group has settled; print its leader, and what the healed members have done."""
    if not cluster.settings.has_group:
        return
    state, has_caught_up = healing.settle(cluster, group, cluster.members(group))
    if (leader := state.leader(group)) is None:
        click.echo(no_leader(cluster.settings, state, group))
        return
    click.echo(leads(leader))
    for each in (each for each in state.members(group) if each.works and each is not leader):
        dropped = _dropped_since(each.status, begun_s)
        if not has_caught_up(each):
            click.echo(_behind(cluster, state, each, leader))
        elif dropped:
            entries = "1 entry that was" if dropped == 1 else f"{dropped:,} entries that were"
            click.echo(
                f"{each.name} follows {leader.name}. It dropped {entries} never acknowledged, and"
                " has caught up."
            )
        elif each.name in healed:
            click.echo(f"{each.name} follows {leader.name}, and has caught up.")


def _dropped_since(status: BrokerStatus | None, begun_s: float) -> int:
    since_ms = (time.monotonic() - begun_s) * 1000
    return sum(drop.entries for drop in (status.drops if status else ()) if drop.age_ms <= since_ms)


def _behind(cluster: Cluster, state: State, each: NodeState, leader: NodeState) -> str:
    if not state.reaches(leader, each):
        heal_it = next_command(cluster.settings, "heal")
        return f"{each.name} is still cut off from {leader.name}. To end that: {heal_it}"
    watch = next_command(cluster.settings, "status", "--watch")
    return f"{each.name} has not caught up after {healing.SETTLE_S:.0f} s. See: {watch}"


@click.command()
@click.argument("name", metavar="NODE")
def restart(name: str) -> None:
    """Stop a node if it runs, and start it."""
    node = find_node(stored_settings(), name)
    cluster = running_cluster()
    settings, but = cluster.settings, "."
    with cluster.locked():
        running_cluster()  # A `stop` may have had the lock.
        is_registered = cluster.restart(node)
    if not is_registered:
        state = look(cluster)
        if not node.peers:
            but = f", but is not registered: {next_command(settings, 'logs', node.name)}"
        elif leader := state.leader(node.group):
            but = f", but {_behind(cluster, state, state.nodes[node.name], leader)}"
        else:
            but = f", but {no_leader(settings, state, node.group)}"
    click.echo(f"{node.name} runs again, pid {cluster.pid(node)}{but}")
