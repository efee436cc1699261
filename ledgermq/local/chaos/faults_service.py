"""Faults that end a user's workers, or make sends fail. They are generators as in `faults`."""

import signal
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random

from ledgermq.local.cluster import wait_for

from .faults import KINDS, Kind, Victims, leader
from .field import CLIENTS, GROUP, Field
from .record import KILL_WORKER, LONG_OUTAGE, LOSE_RESPONSES, STOP_WORKER
from .toxiproxy import poisoned
from .watch import Watch
from .workers import Worker

# Seconds. By default a client gives up a send after 3 s, or after three attempts of 3 s.
_OUTAGE_S = 10.0, 11.0
_LOST_RESPONSES_S = 4.0, 5.0
_WORKER_DOWN_S = 0.5, 1.5
_CATCH_UP_S = 10.0


def service_faults(
    workers: Sequence[Worker], watch: Watch, seed: int, names: Collection[str]
) -> list[Kind]:
    """Return the faults with these names, in the order of a seed."""
    kinds = [
        Kind(LONG_OUTAGE, KINDS["kill all"].bring, *_OUTAGE_S),
        Kind(LOSE_RESPONSES, contextmanager(_lose_responses), *_LOST_RESPONSES_S),
    ]
    for name in (KILL_WORKER, STOP_WORKER) if workers else ():
        bring = partial(_end_worker, workers, watch, gracefully=name == STOP_WORKER)
        kinds.append(Kind(name, contextmanager(bring), *_WORKER_DOWN_S))
    Random(f"{seed} service").shuffle(kinds)
    return [kind for kind in kinds if kind.name in names]


def _end_worker(
    workers: Sequence[Worker], watch: Watch, _field: Field, rng: Random, *, gracefully: bool
) -> Iterator[Victims]:
    """End all processes of a worker, and start it again."""
    # In turns, so that a long run ends every worker.
    worker = min(rng.sample(workers, len(workers)), key=lambda each: each.record.times_ended)
    with worker.stopped(gracefully=gracefully) as was_running:
        worker.record.times_ended += was_running
        # A redelivery of the messages that the worker has just lost would hide that loss.
        watch.protect_stored()
        yield (worker.record.name,) if was_running else ()


def _lose_responses(field: Field, rng: Random) -> Iterator[Victims]:
    """Let the leader store sends, but no acknowledgement reach the clients."""
    if field.links:
        links = field.between([CLIENTS], [GROUP, *field.names])
        with poisoned(links, "timeout", streams=["downstream"], timeout=0):
            yield (CLIENTS,)
    else:
        yield from _commit_late(field, rng)


def _commit_late(field: Field, rng: Random) -> Iterator[Victims]:
    """Pause both followers: the leader commits its sends after the clients have given up."""
    first = leader(field, rng)
    followers = [node for node in field.brokers if node is not first]
    field.send_signal(followers, signal.SIGSTOP)
    try:
        yield tuple(node.name for node in followers)
        # Together the followers could elect one of them, which would drop these sends.
        end = field.log_end(first) or 0
        field.send_signal(followers[:1], signal.SIGCONT)
        wait_for(lambda: (field.log_end(followers[0]) or 0) >= end or None, _CATCH_UP_S)
    finally:
        field.send_signal(followers, signal.SIGCONT)
