"""Causes a fault while probes are sent, and tells its effect on each broker group."""

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack

import click

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.cluster.obstacles import no_leader
from ledgermq.local.cluster.state import NodeState, State, look
from ledgermq.local.cluster.view import NEW_LEADER_S
from ledgermq.local.faults.healing import settle
from ledgermq.tooling.load import Load, Shape, quiet_clients
from ledgermq.tooling.load.pace import Pace

PROBE_TOPIC = "ledgermq-probe"
_FIRST_SEND_S, _CHECK_S = 5.0, 5.0
# A fault is watched for at least this time. Its first effect on a send may be a timeout.
_LEAST_S = 0.5
# Probes are 20 ms apart, so a shorter time between their acknowledgements is no outage.
_PAUSE_S = 0.1


def watched(
    cluster: Cluster,
    nodes: Sequence[Node],
    cause: Callable[[], str],
    *,
    tells_latency: bool = False,
    tells_election: bool = False,
) -> bool:
    """Cause a fault, also if no probe can be sent, and print its effect.

    Args:
        cluster: it has the fault.
        nodes: its victims; one that is no broker concerns all groups.
        cause: it causes the fault, and returns a sentence about it.
        tells_latency: print the time of a send before and after it.
        tells_election: print the time until the next leader.

    Returns:
        Whether each group has a leader. Otherwise the commands that repair it were printed.
    """
    quiet_clients()
    groups = [g for g in cluster.groups if any(node.group in {g, ""} for node in nodes)]
    before = look(cluster)
    with ExitStack() as stack:
        watches = [
            _Watch(cluster, before, group, stack) for group in groups if cluster.settings.has_group
        ]
        for watch in watches:
            watch.prepare(tells_latency=tells_latency)
        for watch in watches:
            watch.begin()
        click.echo(cause())
        led = [w.tell(tells_latency=tells_latency, tells_election=tells_election) for w in watches]
    return all(led)


def leads(leader: NodeState, before: NodeState | None = None, subject: str = "") -> str:
    """Return a sentence with a leader and its term."""
    assert leader.status
    stays = before and before.status and before.status.term == leader.status.term
    return f"{subject or leader.name} {'still ' if stays else ''}leads term {leader.status.term}."


def _send_ms(load: Load) -> float | None:
    """Measure the time that a send takes now; None if none is acknowledged."""
    pace = load.measure()
    time.sleep(_LEAST_S)
    load.await_send(_FIRST_SEND_S)
    return pace.median_ms


class _Watch:
    """One broker group, with its probes if these can be sent."""

    def __init__(self, cluster: Cluster, before: State, group: str, stack: ExitStack) -> None:
        self._cluster, self._group = cluster, group
        self._leader = before.leader(group)
        self._load: Load | None = None
        self._pace, self._usual_ms = Pace(time.monotonic()), 0.0
        self._problem = ""
        if not any(before.nodes[node.name].works for node in cluster.name_servers):
            self._problem = "the name server does not work"
        elif self._leader:
            shape = Shape(PROBE_TOPIC, queues=1, broker_group=group)
            self._load = stack.enter_context(Load(cluster.settings.name_server, shape))

    def prepare(self, *, tells_latency: bool) -> None:
        """Wait for the first probe, and measure the usual time of a send."""
        if self._load and not self._load.await_send(_FIRST_SEND_S):
            self._problem = self._load.problem or f"none was acknowledged in {_FIRST_SEND_S:.0f} s"
            self._load = None
        if self._load and tells_latency:
            self._usual_ms = _send_ms(self._load) or 0.0

    def begin(self) -> None:
        """Begin the measurement of the fault."""
        self._pace = self._load.measure() if self._load else Pace(time.monotonic())

    def tell(self, *, tells_latency: bool, tells_election: bool) -> bool:
        """Wait for an acknowledgement, print what has happened, and return whether a node leads."""
        cluster, group, subject = self._cluster, self._group, ""
        state, _ = settle(cluster, group, timeout_s=NEW_LEADER_S)
        if (leader := state.leader(group)) and tells_election:
            elapsed_ms = (time.monotonic() - self._pace.begun_s) * 1000
            click.echo(f"{leader.name} leads {group} after {elapsed_ms:.0f} ms.")
            subject = "It"
        sends = self._sends(leader, tells_latency=tells_latency) if leader else ""
        state, _ = settle(cluster, group, timeout_s=_CHECK_S if leader else 0)
        if now := state.leader(group):
            subject = subject if leader and now.name == leader.name else ""
            click.echo(f"{leads(now, self._leader, subject)} {sends}".rstrip())
        else:
            click.echo(no_leader(cluster.settings, state, group))
        return now is not None

    def _sends(self, leader: NodeState, *, tells_latency: bool) -> str:
        load, pace = self._load, self._pace
        if load is None:
            return self._problem and f"No probe could be sent: {self._problem.rstrip('.')}."
        time.sleep(max(0.0, pace.begun_s + _LEAST_S - time.monotonic()))
        if not load.await_send(NEW_LEADER_S):
            cause = f": {load.problem.rstrip('.')}" if load.problem else ""
            return (
                f"No send has been acknowledged for {pace.pause_s(time.monotonic()):.1f} s{cause}."
            )
        digits = 1 if pace.longest_s >= 1 else 2
        text = f"No send was acknowledged for {pace.longest_s:.{digits}f} s."
        # The first sends may have waited for an election.
        if tells_latency and (ms := _send_ms(load)) is not None:
            usual = f"; before, it took {self._usual_ms:,.0f} ms" if self._usual_ms else ""
            is_explained = pace.longest_s < ms / 1000 + 2 * _PAUSE_S
            text = f"{'' if is_explained else text} A send takes {ms:,.0f} ms{usual}.".lstrip()
        elif pace.longest_s < _PAUSE_S and self._leader and self._leader.name == leader.name:
            text = "Sends went on without a pause."
        counts = load.check(_CHECK_S)
        if counts.lost:
            return (
                f"{text} {counts.lost:,} of {counts.acknowledged:,} acknowledged probes are LOST."
            )
        if counts.awaited:
            return f"{text} The probes could not be read back."
        return f"{text} All {counts.acknowledged:,} acknowledged probes are there."
