"""The command `ledgermq load`, and the same load for the dashboard."""

import fcntl
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import click

from ledgermq.base.net.addresses import without_password
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.obstacles import listed
from ledgermq.local.cluster.state import look
from ledgermq.local.errors import TrialError
from ledgermq.tooling.command_line import name_servers_option
from ledgermq.tooling.load import CHECK_S, Counts, Load, Shape, own_topic, quiet_clients

from .current import chosen_name_servers, is_name_server_of, local_cluster_for_load, stored_settings

TOPIC = "ledgermq-load"
_MAX_LOADS = 8
_SHOW_S = 1.0
_CHECK_WITHOUT_LEADER_S = 1.0


@contextmanager
def own_load(cluster: Cluster) -> Iterator[tuple[Load, str]]:
    """Send and consume in a topic that no other running load has; yield the load and the topic.

    Raises:
        TrialError: too many loads run.
    """
    for number in range(1, _MAX_LOADS + 1):
        topic = TOPIC if number == 1 else f"{TOPIC}-{number}"
        try:
            lock = (cluster.settings.run / f"{topic}.lock").open("w")
        except OSError as e:
            raise TrialError(f"Cannot write {e.filename}: {e.strerror}.") from e
        with lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            shape = Shape(topic, consumes=True, spread=frozenset(cluster.groups))
            with Load(cluster.settings.name_server, shape) as running:
                yield running, topic
            return
    raise TrialError(f"{_MAX_LOADS} loads run on this cluster already. End one of them first.")


def finish(cluster: Cluster, running: Load) -> tuple[Counts, bool]:
    """End a load with its check; return its counts, and whether all broker groups could work."""
    state = look(cluster, ())
    works = all(map(state.has_majority, cluster.groups))
    if not cluster.settings.has_group:
        works = all(map(cluster.works, cluster.brokers))
    return running.check(CHECK_S if works else _CHECK_WITHOUT_LEADER_S), works


@click.command()
@name_servers_option
@click.option(
    "-c", "--clusterName", "cluster", metavar="NAME",
    help="The cluster for its topic, if the name servers have several.",
)  # fmt: skip
def load(name_server: str | None, cluster: str | None) -> None:
    """Send and consume until Ctrl-C, and count the messages; exit with 1 if one is lost."""
    addresses, settings = chosen_name_servers(name_server)
    quiet_clients()
    untested: list[str] = []
    if addresses and not (is_name_server_of(settings, addresses) and Cluster(settings).running()):
        with own_topic(addresses, TOPIC, cluster) as shape, Load(addresses, shape) as running:
            _run(running, f"{shape.topic} at {without_password(addresses)}")
            counts, works = running.check(CHECK_S), True
    else:
        with own_load(local_cluster_for_load(settings)) as (running, topic):
            _run(running, topic)
            counts, works = finish(local := Cluster(stored_settings()), running)
            untested = sorted(set(local.groups) - running.tested)
    click.echo(_figures(counts))
    if counts.lost:
        raise TrialError(f"{counts.lost:,} acknowledged messages are lost.")
    if not counts.acknowledged:
        raise TrialError(f"No send was acknowledged: {running.problem or 'none has ended'}")
    if counts.awaited and works:
        cause = running.problem or "their queues have them"
        raise TrialError(
            f"After {CHECK_S:.0f} s the consumer lacks {counts.awaited:,} messages: {cause}"
        )
    if counts.awaited:
        click.echo(f"Not checked: {counts.awaited:,}, because a broker group does not work now.")
    elif untested:
        click.echo(f"No load reached {listed(untested)}. The other groups have lost nothing.")
    else:
        click.echo("Nothing is lost.")


def _run(running: Load, topic: str) -> None:
    click.echo(f"Sending to the topic {topic}, and consuming it. Ctrl-C ends it.")
    with suppress(KeyboardInterrupt):
        _show(running)
    click.echo(f"{_clear()}Waiting for the last messages ...")


def _show(running: Load) -> None:
    """Print the counts each second: on a terminal as one line that changes."""
    while True:
        pace = running.measure()
        time.sleep(_SHOW_S)
        line = _figures(running.counts)
        if not pace.last_sent_s:
            line += "   no send is acknowledged"
        click.echo(f"{_clear()}{line}", nl=not sys.stdout.isatty())


def _clear() -> str:
    return "\r\x1b[K" if sys.stdout.isatty() else ""


def _figures(counts: Counts) -> str:
    return (
        f"acknowledged {counts.acknowledged:,}, received {counts.received:,}, repeated"
        f" {counts.repeated:,}, lost {counts.lost:,}"
    )
