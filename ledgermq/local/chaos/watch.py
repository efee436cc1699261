"""Follows the consumer groups of a user's program while it runs."""

import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime

from ledgermq import MessageQueue, QueueLag
from ledgermq.remoting.bodies.heartbeat import SubscriptionData

from .record import GroupAudit, Place, Span
from .traffic import Traffic, Unanswered, is_own_topic

MAX_GROUPS = 100
MAX_SAMPLES = 2000
_PAUSE_S = 0.5
_TIMEOUT_S = 1.0


class Progress:
    """The offsets of one consumer group over time. No I/O.

    Attributes:
        highest: the highest committed offset, by topic and queue id. Faults move offsets back.
        floors: by topic, the store time of the newest message before the first offsets that were
            seen. A consumer group that does not start at the first offset may have skipped those.
        is_ordered: whether it consumes in order; None until a member has said so.
        subscriptions: by topic, the last one that a member had.
    """

    def __init__(self, group: str) -> None:
        self.audit = GroupAudit(group)
        self.highest: dict[tuple[str, int], int] = {}
        self.floors: dict[str, datetime] = {}
        self.is_ordered: bool | None = None
        self.subscriptions: dict[str, SubscriptionData] = {}
        self._offsets: dict[tuple[str, int], int] = {}
        self._stalled_ns: int | None = None
        # Number of samples that one entry of the backlog stands for, and that the last one has.
        self._stride = self._merged = 1

    def note_highest(self, lags: Sequence[QueueLag]) -> None:
        """Remember how far the consumer group has come."""
        for lag in lags:
            key = lag.queue.topic, lag.queue.queue_id
            self.highest[key] = max(self.highest.get(key, 0), lag.committed)

    def sample(self, at_ns: int, lags: Sequence[QueueLag]) -> None:
        """Add the offsets of a moment."""
        self.note_highest(lags)
        topics = {lag.queue.topic for lag in lags if is_own_topic(lag.queue.topic)}
        self.audit.topics |= topics
        for topic in topics - self.floors.keys():
            times = [lag.committed_until for lag in lags if lag.queue.topic == topic]
            if newest := max(filter(None, times), default=None):
                self.floors[topic] = newest
        offsets = {(q.queue.topic, q.queue.queue_id): q.committed for q in lags if q.committed}
        backlog = sum(lag.lag for lag in lags)
        if not backlog:
            self._stalled_ns = None
        elif offsets != self._offsets or self._stalled_ns is None:
            self._stalled_ns = at_ns
        self._offsets = offsets
        self.stand_still(at_ns)
        self._add_backlog(at_ns, backlog)

    def stand_still(self, at_ns: int, since_ns: int = 0) -> None:
        """Extend a stall; the offsets may have moved until `since_ns`."""
        if self._stalled_ns is not None:
            stall = Span(max(self._stalled_ns, since_ns), at_ns)
            if stall.length_ns > self.audit.stall.length_ns:
                self.audit.stall = stall

    def _add_backlog(self, at_ns: int, backlog: int) -> None:
        """Keep at most MAX_SAMPLES entries: merge neighbours, and keep their peaks."""
        series = self.audit.backlog
        if self._merged < self._stride:
            self._merged += 1
            series[-1] = series[-1][0], max(series[-1][1], backlog)
            return
        if len(series) == MAX_SAMPLES:
            pairs = zip(series[::2], series[1::2], strict=True)
            series[:] = [(first[0], max(first[1], second[1])) for first, second in pairs]
            self._stride *= 2
        series.append((at_ns, backlog))
        self._merged = 1


class Watch:
    """What the audit cannot read from the brokers afterwards.

    Attributes:
        answers_ns: the times of the probe's acknowledgements; the probe appends to it.
        groups: by name, the first MAX_GROUPS.
        has_all_groups: there were no more.
        copies: the messages that the fault "store twice" has stored.
        ends: the highest end offset that was seen in each queue with a consumer group.
        lock: held to change the `Progress` of a consumer group.
    """

    def __init__(self, answers_ns: Sequence[int] = ()) -> None:
        self.answers_ns = answers_ns
        self.groups: dict[str, Progress] = {}
        self.has_all_groups = True
        self.copies: set[Place] = set()
        self.ends: dict[MessageQueue, int] = {}
        self.lock = threading.Lock()

    def find_groups(self, traffic: Traffic) -> list[Progress]:
        """Add new consumer groups; return all."""
        for group in traffic.admin.groups():
            if group not in self.groups and len(self.groups) < MAX_GROUPS:
                self.groups[group] = Progress(group)
            self.has_all_groups &= group in self.groups
        return list(self.groups.values())

    def look(self, traffic: Traffic) -> None:
        """Sample the offsets of all consumer groups."""
        try:
            for progress in self.find_groups(traffic):
                audit = progress.audit
                if connected := traffic.connected(audit.name):
                    audit.broadcasts = connected.message_model == "BROADCASTING"
                    audit.topics |= set(filter(is_own_topic, connected.subscription_table))
                    progress.subscriptions |= connected.subscription_table
                if not audit.broadcasts:
                    lags = traffic.admin.lag(audit.name)
                    self.ends |= {q.queue: max(q.end, self.ends.get(q.queue, 0)) for q in lags}
                    with self.lock:
                        progress.sample(time.monotonic_ns(), lags)
        except Unanswered:
            # A sample needs a name server, but consumers stall only when the brokers do.
            served_ns = max(self.answers_ns[-1:], default=0)
            for progress in self.groups.values():
                progress.stand_still(time.monotonic_ns(), served_ns)


@contextmanager
def watching(name_servers: str, answers_ns: Sequence[int]) -> Iterator[Watch]:
    """Sample twice a second while the block runs."""
    watch, ended = Watch(answers_ns), threading.Event()

    def sample(traffic: Traffic) -> None:
        while not ended.wait(_PAUSE_S):
            watch.look(traffic)

    with Traffic(name_servers, _TIMEOUT_S) as traffic, ThreadPoolExecutor(1) as thread:
        done = thread.submit(sample, traffic)
        try:
            yield watch
        finally:
            ended.set()
    done.result()
