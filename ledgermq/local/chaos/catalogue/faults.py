"""The catalogue of faults: each is a generator that breaks something, yields, and repairs it.

    @fault("reset connections")
    def reset(cluster: Cluster, rng: Random) -> Iterator[Victims]:
        links = some_links(cluster, rng)
        with Toxics(links, "reset_peer", timeout=0):
            yield names_of(links)

It yields its victims for the report. The fault lasts until the generator continues. The code after
the `yield` repairs it, also after an error (`finally`, `with`).
"""

import shutil
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.errors import TrialError
from ledgermq.local.faults.signals import pause, slowed
from ledgermq.local.toxiproxy.api import Link
from ledgermq.tooling import processes

_FIND_LEADER_S = 3.0
_STOP_S = 60.0
# The time to replace a slow leader, and to see that it stays slow as a follower.
SLOW_S = 15.0

Victims = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of fault.

    Attributes:
        bring: context manager of the fault; without victims it is not possible on this machine.
        least_s, most_s: minimum and maximum duration, seconds.
        least_nodes: minimum number of brokers.
        may_end: a broker may end by itself while it lasts.
        on_links: it needs links that pass through toxiproxy.
        comes_last: it follows the other kinds in each round, so seeds keep their first round.
    """

    name: str
    bring: Callable[[Cluster, Random], AbstractContextManager[Victims]]
    least_s: float
    most_s: float
    least_nodes: int = 1
    may_end: bool = False
    on_links: bool = False
    comes_last: bool = False


KINDS: dict[str, Kind] = {}


def fault(
    name: str,
    *,
    least_s: float = 0.5,
    most_s: float = 2.5,
    least_nodes: int = 3,
    may_end: bool = False,
    on_links: bool = False,
    comes_last: bool = False,
) -> Callable[[Callable[[Any, Random], Iterator[Victims]]], None]:
    """Add a generator to the catalogue; its first argument is a `Cluster` or of a subclass."""

    def add(bring: Callable[[Any, Random], Iterator[Victims]]) -> None:
        assert name not in KINDS, f"two faults are called {name!r}"
        KINDS[name] = Kind(
            name, contextmanager(bring), least_s, most_s, least_nodes, may_end, on_links, comes_last
        )

    return add


def of_cluster() -> tuple[str, ...]:
    """Return the names of the faults for a group of three brokers."""
    return tuple(kind.name for kind in KINDS.values() if kind.least_nodes <= 3)


def leader(cluster: Cluster, rng: Random) -> Node:
    """Return the leader; if another fault prevents an election, a random broker."""
    return cluster.wait_for_leader(timeout_s=_FIND_LEADER_S) or rng.choice(cluster.brokers)


def follower(cluster: Cluster, rng: Random) -> Node:
    """Return a random broker that is not the leader."""
    first = cluster.leader()
    return rng.choice([n for n in cluster.brokers if n is not first])


def names_of(links: Sequence[Link]) -> Victims:
    """Return the names of links for the report."""
    return tuple(link.name for link in links)


# --- processes --------------------------------------------------------------------------------


def _killed(cluster: Cluster, nodes: Sequence[Node]) -> Iterator[Victims]:
    cluster.kill(nodes)
    yield tuple(n.name for n in nodes)
    cluster.spawn(nodes)


@fault("kill the leader")
def kill_leader(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """SIGKILL."""
    yield from _killed(cluster, [leader(cluster, rng)])


@fault("kill a follower")
def kill_follower(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """SIGKILL."""
    yield from _killed(cluster, [follower(cluster, rng)])


@fault("kill some at random")
def kill_some(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """SIGKILL for one or more."""
    yield from _killed(
        cluster, rng.sample(cluster.brokers, rng.randint(1, len(cluster.brokers) - 1))
    )


@fault("kill all", most_s=1)
def kill_all(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """SIGKILL for every broker at once."""
    yield from _killed(cluster, rng.sample(cluster.brokers, len(cluster.brokers)))


def _paused(cluster: Cluster, nodes: Sequence[Node]) -> Iterator[Victims]:
    with pause(cluster, nodes) as paused:
        yield paused.nodes


@fault("pause the leader", least_s=1, most_s=10)
def pause_leader(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """SIGSTOP: it sends nothing, and its connections stay open."""
    yield from _paused(cluster, [leader(cluster, rng)])


@fault("pause a follower", least_s=1, most_s=5)
def pause_follower(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """SIGSTOP."""
    yield from _paused(cluster, [follower(cluster, rng)])


@fault("slow the leader", least_s=SLOW_S, most_s=SLOW_S, comes_last=True)
def slow_leader(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """SIGSTOP and SIGCONT in turn: it still sends its heartbeats."""
    node = leader(cluster, rng)
    with slowed(cluster, node):
        yield (node.name,)


def _stopped(cluster: Cluster, nodes: Sequence[Node]) -> Iterator[Victims]:
    # Another fault may already have ended or paused some of them.
    pids = {node: pid for node in nodes if (pid := cluster.pid(node))}
    cluster.send_signal(pids, signal.SIGTERM)
    cluster.send_signal(pids, signal.SIGCONT)
    for node, pid in pids.items():
        status = processes.exit_status(pid, _STOP_S)
        # The node with the small disk may have stopped before because of a disk fault.
        if status != 0 and node is not cluster.small:
            how = f"ended with status {status}" if status else f"runs {_STOP_S:.0f} s"
            raise TrialError(f"{node.name} {how} after a SIGTERM")
    yield tuple(n.name for n in pids)
    cluster.spawn(pids)


@fault("SIGTERM of the leader", most_s=1)
def stop_leader(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """It hands over first."""
    yield from _stopped(cluster, [leader(cluster, rng)])


@fault("SIGTERM of a follower", most_s=1)
def stop_follower(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """A clean stop."""
    yield from _stopped(cluster, [follower(cluster, rng)])


@fault("restart of all", most_s=0.5)
def stop_all(cluster: Cluster, _rng: Random) -> Iterator[Victims]:
    """Every broker gets a SIGTERM at once."""
    yield from _stopped(cluster, cluster.brokers)


@fault("name server forgets", most_s=1)
def restart_name_server(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Kill a name server and start it again, without its data."""
    node = rng.choice(cluster.name_servers)
    yield from _killed(cluster, [node])


@fault("lost store", most_s=1)
def lose_store(cluster: Cluster, _rng: Random) -> Iterator[Victims]:
    """Kill a broker and start it again with an empty store.

    This is always the same broker. A second empty store before the first has caught up would be a
    majority of lost stores, for which there is no guarantee.
    """
    node = cluster.brokers[0]
    cluster.kill([node])
    for path in node.store.iterdir():
        (shutil.rmtree if path.is_dir() else Path.unlink)(path)
    yield (node.name,)
    cluster.spawn([node])
