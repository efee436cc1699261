"""The commands that break a running cluster: `kill`, `pause`, `partition`, `latency` and others."""

from collections.abc import Sequence
from datetime import datetime

import click

from ledgermq.admin.duration import Duration
from ledgermq.local.cluster import FIRST_GROUP, Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.cluster.obstacles import listed
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.errors import NotRunningError, TrialError, WrongArgumentError
from ledgermq.local.faults import network, signals, targets
from ledgermq.local.faults.proxying import with_proxies

from . import slow_leader
from .current import running_cluster
from .effects import watched

_DELAY = Duration(0, network.MAX_DELAY_MS / 1000)

group_option = click.option(
    "--group", default="", metavar="GROUP", help=f"The node's broker group; default: {FIRST_GROUP}."
)


def cluster_with(group: str) -> Cluster:
    """Return the running cluster, after a check of `--group`."""
    cluster = running_cluster()
    if group:
        targets.check_group(cluster, group)
    return cluster


@click.command()
@click.argument("name", metavar="NODE")
@group_option
def kill(name: str, group: str) -> None:
    """Kill a node with SIGKILL: a name such as n1, leader, follower or namesrv."""
    cluster = cluster_with(group)
    node = targets.find(cluster, name, group)
    restart = f"To start it again: {next_command(cluster.settings, 'restart', node.name)}"
    if not (pid := cluster.pid(node)):
        click.echo(f"{node.name} is down already. {restart}")
        return

    def cause() -> str:
        cluster.kill([node])
        return f"Killed {_described(node, name)}: pid {pid}."

    watched(cluster, [node], cause)
    click.echo(restart)


@click.command("kill-leader")
@click.argument("group", default=FIRST_GROUP)
def kill_leader(group: str) -> None:
    """Kill a group's leader with SIGKILL, and print the next one."""
    cluster = _cluster_with_leader(group, "kill")
    node = targets.find(cluster, targets.LEADER, group)

    def cause() -> str:
        pid, at = cluster.pid(node), datetime.now().astimezone()
        if pid is None:
            raise TrialError(f"{node.name}, the leader of {group}, has just ended.")
        cluster.kill([node])
        return (
            f"Killed {node.name}, the leader of {group}: pid {pid} at"
            f" {at.isoformat(sep=' ', timespec='milliseconds')} ({int(at.timestamp() * 1000)} ms)"
        )

    watched(cluster, [node], cause, tells_election=True)
    click.echo(f"To start it again: {next_command(cluster.settings, 'restart', node.name)}")


@click.command("slow-leader")
@click.argument("group", default=FIRST_GROUP)
def slow_the_leader(group: str) -> None:
    """Slow a group's leader under load, until another node has taken over."""
    slow_leader.run(_cluster_with_leader(group, "pause"), group, click.echo)


def _cluster_with_leader(group: str, instead: str) -> Cluster:
    cluster = running_cluster()
    settings, victim = cluster.settings, cluster.brokers[0].name
    if not settings.has_group:
        raise WrongArgumentError(
            f"'{settings.deployment}' has no leader: no broker takes over when another dies.\n"
            f"To kill a broker:         {next_command(settings, 'kill', victim)}\n"
            f"To see what still runs:   {next_command(settings, 'status')}\n"
            f"To start it again:        {next_command(settings, 'restart', victim)}\n"
            f"For a group with leader:  {next_command(settings, 'start', 'dledger')},"
            f" after {next_command(settings, 'stop')}"
        )
    if any(node.name == group for node in cluster.nodes):
        raise WrongArgumentError(
            f"This command takes a broker group, such as {FIRST_GROUP}, and {group} is a node. To"
            f" {instead} it: {next_command(settings, instead, group)}"
        )
    return cluster


@click.command()
@click.argument("name", metavar="NODE")
@group_option
def pause(name: str, group: str) -> None:
    """Pause a node with SIGSTOP: a name such as n1, leader, follower or namesrv."""
    cluster = cluster_with(group)
    node = targets.find(cluster, name, group)
    resume = f"To resume it: {next_command(cluster.settings, 'resume', node.name)}"
    require_running(cluster, node)
    if not cluster.works(node):
        click.echo(f"{node.name} is paused already. {resume}")
        return

    def cause() -> str:
        signals.pause(cluster, [node])
        return f"Paused {_described(node, name)}."

    if watched(cluster, [node], cause):
        click.echo(resume)


def require_running(cluster: Cluster, node: Node) -> None:
    """Raise NotRunningError if a node is down."""
    if not cluster.pid(node):
        restart = next_command(cluster.settings, "restart", node.name)
        raise NotRunningError(f"{node.name} is down. To start it again: {restart}")


@click.command()
@click.argument("names", metavar="NODE...", nargs=-1, required=True)
@group_option
def partition(names: tuple[str, ...], group: str) -> None:
    """Cut brokers off from the other brokers of their group, but not from each other."""
    cluster, nodes = _linked(names, group)
    pairs = network.around(cluster, nodes)
    new = network.uncut(cluster, pairs)
    victims, others = _ends(pairs)

    def cause() -> str:
        network.cut(cluster, new)
        return f"Cut {victims} off from {others}."

    if not new:
        click.echo(f"The links from {victims} to {others} are cut already.")
    if not new or watched(cluster, nodes, cause):
        _tell_heal(cluster)


@click.command()
@click.argument("words", metavar="NODE [NODE] DELAY", nargs=-1)
@group_option
def latency(words: tuple[str, ...], group: str) -> None:
    """Delay the links of a broker, or those between two, in each direction; such as 400ms."""
    if len(words) not in {2, 3}:
        raise WrongArgumentError(
            "Name one or two brokers and a delay, such as: latency n0 n1 400ms"
        )
    try:
        ms = round(_DELAY(words[-1]) * 1000)
    except click.BadParameter as e:
        raise WrongArgumentError(f"The last word must be the delay. {e.message}") from e
    cluster, nodes = _linked(words[:-1], group, is_pair=len(words) == 3)
    pairs = network.pair_of(*nodes) if len(nodes) == 2 else network.around(cluster, nodes)
    victim, others = _ends(pairs)

    def cause() -> str:
        network.latency(cluster, pairs, ms)
        if not ms:
            return f"Ended the delay from {victim} to {others}."
        return f"Delayed the links from {victim} to {others} by {ms:,} ms in each direction."

    if watched(cluster, nodes, cause, tells_latency=True) and ms:
        _tell_heal(cluster)


def _linked(
    names: Sequence[str], group: str, *, is_pair: bool = False
) -> tuple[Cluster, list[Node]]:
    """Return the cluster with proxies, and the named brokers; a wrong name restarts nothing."""
    cluster = cluster_with(group)
    named = [targets.named(cluster, name, group) for name in names if name not in targets.ROLES]
    if cluster.settings.has_group and is_pair and len(named) == 2:
        network.pair_of(*named)
    elif cluster.settings.has_group:
        network.around(cluster, named)
    groups = {node.group for node in named}
    if len(named) < len(names):
        groups.add(group or FIRST_GROUP)
    # The restarts can change the leader.
    cluster = with_proxies(cluster, click.echo, groups)
    return cluster, targets.find_all(cluster, names, group)


def _ends(pairs: network.Pairs) -> tuple[str, str]:
    """Return the names of both sides."""
    some, others = (dict.fromkeys(pair[side].name for pair in pairs) for side in range(2))
    return listed(some), listed(others)


def _described(node: Node, word: str) -> str:
    role = {targets.LEADER: "the leader", targets.FOLLOWER: "a follower"}.get(word)
    return f"{node.name}, {role} of {node.group}" if role else node.name


def _tell_heal(cluster: Cluster) -> None:
    click.echo(f"To end it: {next_command(cluster.settings, 'heal')}")
