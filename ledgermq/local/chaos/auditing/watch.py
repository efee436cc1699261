"""Follows the consumer groups of a user's program while it runs."""

import threading
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import NamedTuple

from ledgermq import MessageQueue, QueueLag
from ledgermq.base.clock import wall_ms
from ledgermq.remoting.bodies.heartbeat import SubscriptionData
from ledgermq.tooling.report.figures import S
from ledgermq.tooling.report.record import GroupAudit, Occurrence, Place, Span, reading

from .backlog import FilteredBacklog, Read, filter_of
from .traffic import Traffic, Unanswered, is_own_topic

MAX_GROUPS = 100
MAX_TOPICS = 100
MAX_SAMPLES = 2000
MAX_OCCURRENCES = 10_000
_PAUSE_S = 0.5
_TIMEOUT_S = 1.0
# An advance of the offsets that is this many times the previous one may be a seek.
_JUMP_FACTOR = 3
_AWAIT_TRAFFIC_NS = 10 * S
_AWAIT_PAUSE_S = 0.05


class Witness(NamedTuple):
    """The first message of a queue. It is missing or different after a deletion of its topic."""

    queue: MessageQueue
    physical_offset: int


class Progress:
    """The offsets of one consumer group over time. No I/O.

    Attributes:
        highest: the highest committed offset, by topic and queue id. Faults move offsets back.
        floors: by topic, the store time of the newest message before the last jump of the offsets.
            The consumer group may have skipped the messages up to then, by a seek or at its start.
        steady_ns: when the offsets last advanced without a jump.
        busy_ns: the last times at which they advanced, and a backlog remained.
        backlog: the number of unfinished messages in the last sample.
        pops: its members pop, so its offsets do not show their acknowledgements.
        subscriptions: by topic, the latest subscription of a member.
    """

    def __init__(self, group: str) -> None:
        self.audit = GroupAudit(group)
        self.highest: dict[tuple[str, int], int] = {}
        self.floors: dict[str, datetime] = {}
        self.steady_ns = self.backlog = 0
        self.busy_ns = deque[int](maxlen=MAX_SAMPLES)
        self.pops = False
        self.subscriptions: dict[str, SubscriptionData] = {}
        self._offsets: dict[tuple[str, int], int] = {}
        self._last_advance, self._ends = Counter[str](), Counter[str]()
        self._filtered = defaultdict[MessageQueue, FilteredBacklog](FilteredBacklog)
        self._stalled_ns: int | None = None
        # Number of samples that one entry of the backlog stands for, and that the last one has.
        self._stride = self._merged = 1

    def note_offsets(self, lags: Sequence[QueueLag]) -> bool:
        """Remember how far the consumer group has come; return whether it advanced steadily.

        Brokers do not record a seek. It shows only as a jump: an advance that is much longer than
        the previous one, or that clears a backlog at once. The end of an outage looks the same.
        """
        by_topic = defaultdict[str, list[QueueLag]](list)
        for lag in lags:
            by_topic[lag.queue.topic].append(lag)
        is_steady = False
        for topic, queues in by_topic.items():
            advance, end = sum(map(self._advance, queues)), sum(lag.end for lag in queues)
            # The commit of a queue's last message comes late, so that message is no backlog.
            clears = (
                advance > len(queues)
                and end == self._ends[topic]
                and not any(q.lag for q in queues)
            )
            self._ends[topic] = end
            if not advance:
                continue
            if not clears and advance <= _JUMP_FACTOR * self._last_advance[topic]:
                is_steady = True
            elif newest := max(filter(None, (q.committed_until for q in queues)), default=None):
                self.floors[topic] = newest
            self._last_advance[topic] = advance
        return is_steady

    def _advance(self, lag: QueueLag) -> int:
        """Raise the highest offset of a queue; return by how much."""
        key = lag.queue.topic, lag.queue.queue_id
        before = self.highest.get(key, 0)
        self.highest[key] = max(before, lag.committed)
        return self.highest[key] - before

    def count_backlog(self, lags: Sequence[QueueLag], read: Read) -> int:
        """Count the unfinished messages that the consumer group subscribes."""
        return sum(
            self._filtered[lag.queue].count(lag, wants, read)
            if lag.lag and (wants := filter_of(self.subscriptions.get(lag.queue.topic)))
            else lag.lag
            for lag in lags
        )

    def sample(self, at_ns: int, lags: Sequence[QueueLag], backlog: int) -> None:
        """Add the offsets and the backlog of a moment."""
        self.backlog = backlog
        if self.note_offsets(lags):
            self.steady_ns = at_ns
            # Without a backlog, this may be the late commit of an idle consumer.
            if backlog:
                self.busy_ns.append(at_ns)
        self.audit.topics |= {lag.queue.topic for lag in lags if is_own_topic(lag.queue.topic)}
        offsets = {(q.queue.topic, q.queue.queue_id): q.committed for q in lags if q.committed}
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
        copies: the messages that the faults "store twice" and "deliver again" have stored.
        witnesses: by topic, for the first MAX_TOPICS.
        floor: the faults that repeat messages spare those that were stored until then.
        repeated_until_ms: a fault may make handlers get the messages twice that were stored until
            then.
        occurrences: of the situations that faults have caused, the first MAX_OCCURRENCES.
        frozen: the times in which the user's commands were stopped to aim a fault.
        lock: held to change the `Progress` of a consumer group.
    """

    def __init__(self, answers_ns: Sequence[int] = ()) -> None:
        self.answers_ns = answers_ns
        self.groups: dict[str, Progress] = {}
        self.has_all_groups = True
        self.copies: set[Place] = set()
        self.witnesses: dict[str, Witness] = {}
        self.floor = datetime.fromtimestamp(0, UTC)
        self.repeated_until_ms = 0
        self.occurrences: list[Occurrence] = []
        self.frozen: list[Span] = []
        self.lock = threading.Lock()
        # The number of messages in all topics, and when it last changed.
        self._stored = self._stored_ns = 0

    def protect_stored(self) -> None:
        """Keep the faults that repeat messages from all that are stored now."""
        self.floor, self.repeated_until_ms = datetime.now(UTC), wall_ms()

    def note(self, occurrence: Occurrence) -> None:
        """Record that a fault has caused a situation."""
        if occurrence.times and len(self.occurrences) < MAX_OCCURRENCES:
            self.occurrences.append(occurrence)

    def readings(self) -> list[tuple[Progress, str]]:
        """Return each consumer group that has offsets, with each of its topics with messages."""
        groups = [each for each in self.groups.copy().values() if not each.audit.broadcasts]
        return [
            (g, t) for g in groups for t in sorted(g.audit.topics.copy()) if t in self.witnesses
        ]

    def lacking(self, situation: str, *, surely: bool = False) -> set[str]:
        """Return the consumers' subjects that have not had a situation; `surely`: without doubt."""
        found = (each for each in self.occurrences if each.situation == situation)
        had = {each.subject for each in found if not (surely and each.doubt)}
        return {reading(progress.audit.name, topic) for progress, topic in self.readings()} - had

    def await_traffic(self, halt: threading.Event) -> None:
        """Wait until the program is at work again; at most 10 s, and until `halt`."""
        since_ns = time.monotonic_ns()
        while not self._has_traffic(since_ns) and not halt.wait(_AWAIT_PAUSE_S):
            if time.monotonic_ns() - since_ns > _AWAIT_TRAFFIC_NS:
                return

    def _has_traffic(self, since_ns: int) -> bool:
        """Whether messages have moved since then, and no consumer group stalls."""
        groups = [each for each in self.groups.copy().values() if not each.audit.broadcasts]
        if not groups:
            return self._stored_ns > since_ns
        steady = [each for each in groups if each.steady_ns > since_ns]
        return bool(steady) and all(each in steady or not each.backlog for each in groups)

    def without_history(self) -> Watch:
        """Return a copy for which redeliveries and injected copies are unfinished messages too."""
        copy = Watch()
        with self.lock:
            for name, progress in self.groups.copy().items():
                copy.groups[name] = fresh = Progress(name)
                fresh.audit.topics = progress.audit.topics.copy()
                fresh.audit.broadcasts = progress.audit.broadcasts
                fresh.subscriptions = progress.subscriptions.copy()
        return copy

    def find_groups(self, traffic: Traffic) -> list[Progress]:
        """Add new consumer groups; return all."""
        for group in traffic.admin.groups():
            if group not in self.groups and len(self.groups) < MAX_GROUPS:
                self.groups[group] = Progress(group)
            self.has_all_groups &= group in self.groups
        return list(self.groups.values())

    def look(self, traffic: Traffic) -> None:
        """Sample the offsets of all consumer groups and topics."""
        try:
            for progress in self.find_groups(traffic):
                audit = progress.audit
                if connected := traffic.connected(audit.name):
                    audit.broadcasts = connected.message_model == "BROADCASTING"
                    progress.pops = connected.consume_type == "CONSUME_POP"
                    audit.topics |= set(filter(is_own_topic, connected.subscription_table))
                    progress.subscriptions |= connected.subscription_table
                if not audit.broadcasts:
                    lags = traffic.admin.lag(audit.name)
                    backlog = progress.count_backlog(lags, traffic.read)
                    with self.lock:
                        progress.sample(time.monotonic_ns(), lags, backlog)
            self._look_at_topics(traffic)
        except Unanswered:
            # A sample needs a name server, but consumers stall only when the brokers do.
            served_ns = max(self.answers_ns[-1:], default=0)
            for progress in self.groups.values():
                progress.stand_still(time.monotonic_ns(), served_ns)

    def _look_at_topics(self, traffic: Traffic) -> None:
        stored = 0
        for topic in traffic.created_topics()[:MAX_TOPICS]:
            ends = traffic.admin.offsets(topic)
            stored += sum(ends.values())
            if topic not in self.witnesses and any(ends.values()):
                self.witnesses[topic] = witness_of(traffic, max(ends, key=ends.__getitem__))
        if stored != self._stored:
            self._stored, self._stored_ns = stored, time.monotonic_ns()


def may_be_ordered(traffic: Traffic, audit: GroupAudit) -> bool:
    """Remember what a member says: after a failover, the leader may know none for a while."""
    with suppress(*Unanswered):
        if audit.is_ordered is None and (members := traffic.admin.members(audit.name)):
            audit.is_ordered = traffic.is_orderly(audit.name, members[0].client_id)
    return audit.is_ordered is not False


def witness_of(traffic: Traffic, queue: MessageQueue) -> Witness:
    """Read the witness of a queue that has messages."""
    [first] = traffic.read(queue, 0, 1)
    return Witness(queue, first.physical_offset)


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
