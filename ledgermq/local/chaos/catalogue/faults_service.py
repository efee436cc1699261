"""Faults that end a user's workers, or disturb its sends. They are generators as in `faults`."""

import signal
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from random import Random

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import CLIENTS, GROUP, Node
from ledgermq.local.faults.network import Toxics
from ledgermq.tooling.report.record import (
    FAILING_SENDS,
    IN_HAND,
    KILL_WORKER,
    LONG_OUTAGE,
    LOSE_RESPONSES,
    SLOW_COMMIT,
    STOP_WORKER,
    Occurrence,
)
from ledgermq.tooling.waiting import wait_for

from .aim import Aim
from .faults import KINDS, Kind, Victims, leader
from .waiting import Waiting

# Seconds. By default a client gives up a send after 3 s, or after three attempts of 3 s.
_OUTAGE_S = 10.0, 11.0
_LOST_RESPONSES_S = 4.0, 5.0
# Added for a half message, so that none of these attempts succeeds.
_GIVE_UP_S = 6.0
_WORKER_DOWN_S = 0.5, 1.5
# A killed worker stays down for so many more pauses, until the backlog has this size.
_BACKLOG_PAUSES, _BACKLOG_PAUSE_S, _ENOUGH_BACKLOG = 6, 0.5, 10
_CATCH_UP_S = 10.0


def service_faults(aim: Aim, seed: int, names: Collection[str]) -> list[Kind]:
    """Return the faults with these names, in the order of a seed."""
    kinds = [
        Kind(LONG_OUTAGE, KINDS["kill all"].bring, *_OUTAGE_S),
        Kind(LOSE_RESPONSES, contextmanager(partial(_lose_responses, aim)), *_LOST_RESPONSES_S),
    ]
    for name in (KILL_WORKER, STOP_WORKER) if aim.workers else ():
        bring = partial(_end_worker, aim, gracefully=name == STOP_WORKER)
        kinds.append(Kind(name, contextmanager(bring), *_WORKER_DOWN_S))
    Random(f"{seed} service").shuffle(kinds)
    # After an outage, clients may send through a follower, where no half message can be caught.
    first, second = (place for place, kind in enumerate(kinds) if kind.name in FAILING_SENDS)
    if kinds[first].name == LONG_OUTAGE:
        kinds[first], kinds[second] = kinds[second], kinds[first]
    kinds.append(Kind(SLOW_COMMIT, contextmanager(partial(_slow_commit, aim)), 0, 0))
    return [kind for kind in kinds if kind.name in names]


def _end_worker(aim: Aim, _cluster: Cluster, rng: Random, *, gracefully: bool) -> Iterator[Victims]:
    """End all processes of a worker, and start it again."""
    # In turns, so that a long run ends every worker.
    shuffled = rng.sample(aim.workers, len(aim.workers))
    worker = min(shuffled, key=lambda each: each.record.times_ended)
    waiting = Waiting(aim.traffic, aim.watch)
    with ExitStack() as down:
        with nullcontext() if gracefully else aim.at_ack(worker) as ack:
            was_running = down.enter_context(worker.stopped(gracefully=gracefully))
        # A redelivery of the messages that the worker has just lost would hide that loss.
        aim.watch.protect_stored()
        if not was_running:
            yield ()
            return
        worker.record.times_ended += 1
        if ack:
            aim.watch.note(Occurrence(IN_HAND, ack.subject, time.monotonic_ns(), 1, ack.doubt))
        yield (worker.record.name,)
        for _ in range(0 if gracefully else _BACKLOG_PAUSES):
            if sum(waiting.counts().values()) >= _ENOUGH_BACKLOG or aim.halt.wait(_BACKLOG_PAUSE_S):
                break
        waiting.note()


def _slow_commit(aim: Aim, cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Let a transaction check arrive before the sender's database has committed."""
    first = leader(cluster, rng)
    followers = [node for node in cluster.brokers if node is not first]
    yield (CLIENTS,) if aim.check_early(cluster, first, followers) else ()


def _lose_responses(aim: Aim, cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Let the leader store sends, but no acknowledgement reach the clients."""
    first = leader(cluster, rng)
    followers = [node for node in cluster.brokers if node is not first]
    try:
        has_half = aim.catch_half(cluster, first, followers)
        with (_drop_responses if cluster.links else _commit_late)(
            cluster, first, followers
        ) as victims:
            yield victims
            aim.halt.wait(_GIVE_UP_S if has_half else 0)
    finally:
        cluster.send_signal(followers, signal.SIGCONT)


@contextmanager
def _drop_responses(cluster: Cluster, _first: Node, followers: Sequence[Node]) -> Iterator[Victims]:
    links = cluster.between([CLIENTS], [GROUP, *cluster.names])
    with Toxics(links, "timeout", streams=["downstream"], timeout=0):
        cluster.send_signal(followers, signal.SIGCONT)
        yield (CLIENTS,)


@contextmanager
def _commit_late(cluster: Cluster, first: Node, followers: Sequence[Node]) -> Iterator[Victims]:
    """Pause both followers: the leader commits its sends after the clients have given up."""
    cluster.send_signal(followers, signal.SIGSTOP)
    yield tuple(node.name for node in followers)
    # Together the followers could elect one of them, which would drop these sends.
    end = cluster.log_end(first) or 0
    cluster.send_signal(followers[:1], signal.SIGCONT)
    wait_for(lambda: (cluster.log_end(followers[0]) or 0) >= end or None, _CATCH_UP_S)
