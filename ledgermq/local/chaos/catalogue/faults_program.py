"""Faults that test a user's program instead of the brokers; they need no toxiproxy.

They are generators as in `faults`. One that yields no victims may find some later.
"""

import re
import signal
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from random import Random

from ledgermq import MessageExt, MessageQueue, QueueLag
from ledgermq.base.clock import wall_ms
from ledgermq.local.chaos.auditing.backlog import filter_of
from ledgermq.local.chaos.auditing.traffic import Traffic, Unanswered, is_own_topic
from ledgermq.local.chaos.auditing.watch import Progress, Watch, may_be_ordered
from ledgermq.local.chaos.running.workers import Worker
from ledgermq.local.cluster import FIRST_GROUP, Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.cluster.settings import LOCAL_HOST
from ledgermq.remoting.bodies.consumer import ConsumerConnection
from ledgermq.tooling.report.record import (
    DELIVER_AGAIN,
    KILL_PROXY,
    REBALANCE,
    REPEATED,
    STORE_TWICE,
    Occurrence,
    Place,
    reading,
)

from . import redelivery
from .faults import Kind, Victims
from .waiting import Waiting

_MOST_BACK_S = 3.0
_MOST_COPIES = 5
# The copies of each topic for overlapping calls, and the times to wait for their originals.
_OVERLAPS, _FROZEN_S, _OVERLAP_S = 3, 0.4, 1.0
# Messages of a queue that are read to see whether a filter passes any of them.
_MOST_READ = 100
_METRICS_TIMEOUT_S = 3.0
_HAS_CLIENTS = re.compile(rb"(?m)^ledgermq_proxy_clients\b.* [1-9]\d*(\.0)?$")

_Bring = Callable[[Traffic, Watch, Cluster, Random], Iterator[Victims]]


def program_faults(
    traffic: Traffic,
    watch: Watch,
    seed: int,
    names: Collection[str] | None,
    workers: Sequence[Worker] = (),
) -> list[Kind]:
    """Return the faults with these names, or all, in the order of a seed.

    The duplicates come first, so that a short run has one too.
    """
    rng = Random(f"{seed} program")
    again: _Bring = partial(_deliver_again, workers=workers)
    duplicates = [(DELIVER_AGAIN, again, 1.0), (STORE_TWICE, _store_twice, 1.0)]
    others: list[tuple[str, _Bring, float]] = [
        (REBALANCE, _rebalance, 3.0),
        (KILL_PROXY, _kill_proxy, 2.0),
    ]
    return [
        Kind(name, contextmanager(partial(bring, traffic, watch)), most_s / 2, most_s)
        for name, bring, most_s in rng.sample(duplicates, 2) + rng.sample(others, 2)
        if names is None or name in names
    ]


def _groups(watch: Watch, rng: Random) -> list[Progress]:
    """Return the consumer groups in a random order."""
    groups = [progress for _, progress in sorted(watch.groups.copy().items())]
    return rng.sample(groups, len(groups))


def _deliver_again(
    traffic: Traffic, watch: Watch, _cluster: Cluster, rng: Random, *, workers: Sequence[Worker]
) -> Iterator[Victims]:
    """Move each connected consumer group back by up to 3 s, in one of its topics.

    A Python group also moves back in all its other topics that have had no repeat yet. Other
    clients may pause for seconds after each reset. Then two calls of a handler overlap.
    """
    seconds = rng.uniform(_MOST_BACK_S / 3, _MOST_BACK_S)
    victims = set()
    for progress in _groups(watch, rng):
        group = progress.audit.name
        with suppress(*Unanswered):
            connected = traffic.connected(group)
            with watch.lock:
                topics = sorted(filter(is_own_topic, progress.floors))
            if not connected or progress.audit.broadcasts:
                continue
            lacking = watch.lacking(REPEATED)
            topics = rng.sample(topics, len(topics))
            for topic in sorted(topics, key=lambda topic: reading(group, topic) not in lacking):
                is_extra = _is_python(connected) and reading(group, topic) in lacking
                if group in victims and not is_extra:
                    break
                lags = traffic.admin.lag(group, topic)
                with watch.lock:
                    progress.note_offsets(lags)
                    floor = max(progress.floors[topic], watch.floor)
                if _has_moved_back(traffic, group, connected, lags):
                    continue
                with suppress(redelivery.NoVictimError):
                    if count := redelivery.deliver_again(traffic, group, lags, seconds, floor):
                        progress.audit.delivered_again += count
                        victims.add(group)
                        _note_reset(traffic, watch, progress, lags, count, _reset_doubt(connected))
    if victims:
        with suppress(*Unanswered):
            _overlap_calls(traffic, watch, workers)
    yield tuple(sorted(victims))


def _overlap_calls(traffic: Traffic, watch: Watch, workers: Sequence[Worker]) -> None:
    """Let handlers get new messages twice at the same time; a reset repeats only finished ones.

    Workers that were frozen get a message together with its copy, however quick their handler is.
    If nothing is sent meanwhile, they may be the senders, so it is tried again while they run.
    """
    topics = _unordered_topics(traffic, watch)
    for frozen, wait_s in ((workers, _FROZEN_S), ((), _OVERLAP_S)) if topics else ():
        copies = len(watch.copies)
        with ExitStack() as thaw:
            for worker in frozen:
                thaw.callback(worker.send_signal, signal.SIGCONT)
                worker.send_signal(signal.SIGSTOP)
            for place in redelivery.copy_new_messages(traffic, topics, _OVERLAPS, wait_s):
                watch.copies.add(place)
                watch.repeated_until_ms = wall_ms()
        if len(watch.copies) > copies:
            return


def _unordered_topics(traffic: Traffic, watch: Watch) -> set[str]:
    """Return the subscribed topics that no consumer group may read in order."""
    unordered: set[str] = set()
    ordered: set[str] = set()
    for progress in watch.groups.copy().values():
        is_ordered = may_be_ordered(traffic, progress.audit)
        (ordered if is_ordered else unordered).update(progress.audit.topics)
    return unordered - ordered


def _is_python(connected: ConsumerConnection) -> bool:
    return {member.language for member in connected.connection_set} == {"PYTHON"}


def _reset_doubt(connected: ConsumerConnection) -> str:
    is_unsure = connected.consume_type == "CONSUME_ACTIVELY" and not _is_python(connected)
    return "a pull consumer may ignore the reset of its offsets" if is_unsure else ""


def _note_reset(
    traffic: Traffic, watch: Watch, progress: Progress, lags: list[QueueLag], count: int, doubt: str
) -> None:
    """Record the messages that a consumer group gets again; `lags` are from before the reset."""
    watch.repeated_until_ms, topic = wall_ms(), lags[0].queue.topic
    if filter_of(progress.subscriptions.get(topic)):
        # It has moved back by `count` in all, and by about the same time in each queue.
        each = min(count // len(lags), _MOST_READ)
        reads = (traffic.read(q.queue, max(0, q.committed - each), q.committed) for q in lags)
        count = _subscribed(progress, topic, (message for read in reads for message in read))
    subject = reading(progress.audit.name, topic)
    watch.note(Occurrence(REPEATED, subject, time.monotonic_ns(), count, doubt))


def _subscribed(progress: Progress, topic: str, messages: Iterable[MessageExt]) -> int:
    wants = filter_of(progress.subscriptions.get(topic))
    return sum(wants is None or wants(message) for message in messages)


def _has_moved_back(
    traffic: Traffic, group: str, connected: ConsumerConnection, lags: list[QueueLag]
) -> bool:
    """Whether a pull consumer has an uncommitted seek backwards, which a reset would undo."""
    if connected.consume_type != "CONSUME_ACTIVELY":
        return False
    committed = {(lag.queue.topic, lag.queue.queue_id): lag.committed for lag in lags}
    return any(
        0 <= info.commit_offset < committed.get((queue.topic, queue.queue_id), 0)
        for member in connected.connection_set
        for queue, info in traffic.running_info(group, member.client_id).mq_table.items()
    )


def _store_twice(
    traffic: Traffic, watch: Watch, _cluster: Cluster, rng: Random
) -> Iterator[Victims]:
    """Store the newest messages of each topic again that a consumer group subscribes."""
    count = rng.randint(1, _MOST_COPIES)
    victims = set()
    floor_ms = int(watch.floor.timestamp() * 1000)
    for topic in _unordered_topics(traffic, watch):
        with suppress(*Unanswered):
            for place in redelivery.store_twice(traffic, topic, count, floor_ms):
                watch.copies.add(place)
                victims.add(topic)
                _note_copy(traffic, watch, place)
    yield tuple(sorted(victims))


def _note_copy(traffic: Traffic, watch: Watch, place: Place) -> None:
    watch.repeated_until_ms = wall_ms()
    queue = MessageQueue(place.topic, FIRST_GROUP, place.queue_id)
    copy = list(traffic.read(queue, place.offset, place.offset + 1))
    for progress, topic in watch.readings():
        if topic == place.topic:
            subject, count = reading(progress.audit.name, topic), _subscribed(progress, topic, copy)
            watch.note(Occurrence(REPEATED, subject, time.monotonic_ns(), count))


def _rebalance(traffic: Traffic, watch: Watch, _cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Join each consumer group, take a share of its queues, and leave."""
    victims, waiting = [], Waiting(traffic, watch)
    with ExitStack() as stack:
        for progress in _groups(watch, rng):
            with suppress(*Unanswered):
                stack.enter_context(redelivery.idle_member(traffic, progress.audit.name))
                victims.append(progress.audit.name)
        yield tuple(sorted(victims))
        if victims:
            waiting.note()


def _kill_proxy(
    _traffic: Traffic, _watch: Watch, cluster: Cluster, _rng: Random
) -> Iterator[Victims]:
    """SIGKILL for mqproxy, if it has clients."""
    node = cluster.mqproxy
    if node is None or not _has_clients(node):
        yield ()
        return
    cluster.kill([node])
    yield (node.name,)
    cluster.restart(node)


def _has_clients(mqproxy: Node) -> bool:
    connection = HTTPConnection(LOCAL_HOST, mqproxy.metrics_port, timeout=_METRICS_TIMEOUT_S)
    with closing(connection), suppress(OSError, HTTPException):
        connection.request("GET", "/metrics")
        return bool(_HAS_CLIENTS.search(connection.getresponse().read()))
    return False
