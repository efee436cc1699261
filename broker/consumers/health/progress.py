"""How a consumer group gets on, as the surveys show it without asking its members. No I/O."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ledgermq.base.errors import short_name
from ledgermq.remoting.bodies.health import Cause, GroupReport, Kind, State
from ledgermq.remoting.shares import merged

from .facts import STALL, STUCK, Backlog, Now, QueueFacts

# A time on the monotonic clock, and the group's lag then.
Sample = tuple[int, int]

# The trend of the lag spans this many rounds. While a group keeps up it spans two, so that the
# peak of a burst is the start of its trend.
_TREND: Final = 12
# After so many rounds, each rule for a stalled queue has had its time.
_JUDGED: Final = 12
# Retention is reported during the last 1/4 of a message's time.
_LAST_PART: Final = 4
# The health of a consumer group omits further causes.
MAX_CAUSES: Final = 10
_MAX_CLIENTS: Final = 10


def is_behind(queues: Sequence[QueueFacts], now: Now) -> bool:
    """Whether a message has waited for the group for long.

    A shorter wait is normal: behind a filter the offset moves only when a held pull ends.
    """
    return any(now.age_ms(queue.waiting_ms) >= STUCK * now.round_ms for queue in queues)


def with_sample(samples: Sequence[Sample], queues: Sequence[QueueFacts], now: Now) -> list[Sample]:
    """Return the trend of the lag, up to now."""
    earlier = samples[-_TREND:] if is_behind(queues, now) else samples[-1:]
    return [*earlier, (now.ms, sum(queue.lag for queue in queues))] if queues else []


class Progress(NamedTuple):
    """One survey of a group. The methods that yield causes are conditions of `rules.py`.

    Attributes:
        members: their number.
        lag: the number of unfinished messages.
        queues: those in which a message is unfinished.
        late: those of them that neither the group's wait limit nor a handler's timeout excuses.
        samples: their trend; see `with_sample`.
        kept_ms: returns how long a topic's unread messages are kept; None: for ever.
        max_wait_ms: the group's wait limit; 0: it has none.
        is_blocked: an inspection has found why a queue does not move.
        rejected_pulls: see `Obstacles.rejected_pulls`.
        skipped: see `Obstacles.skipped`.
        failures: see `Outcomes.failures`.
        retried: a message that has failed many times, and waits for its next delivery.
        crashes: see `Restarts.causes`.
        crashing: see `crashing_message`.
        upgrades: see `ClientTable.upgrades`; None if the group is not ordered.
        lacking: see `ClientTable.lacking`.
        removed, threatened: see `RemovedMessages`.
        holding: see `Holds.causes`.
        unsubscribed, dropped: see `Survey`.
    """

    now: Now
    members: int
    lag: int
    queues: Sequence[QueueFacts]
    late: Sequence[QueueFacts]
    samples: Sequence[Sample]
    kept_ms: Callable[[str], int | None]
    max_wait_ms: int = 0
    is_blocked: bool = False
    rejected_pulls: str = ""
    failures: str = ""
    retried: Cause | None = None
    crashes: Sequence[Cause] = ()
    crashing: Cause | None = None
    upgrades: dict[str, str] | None = None
    lacking: dict[str, str] | None = None
    removed: Sequence[Cause] = ()
    threatened: Sequence[Cause] = ()
    holding: Sequence[Cause] = ()
    unsubscribed: Sequence[Backlog] = ()
    skipped: Sequence[Cause] = ()
    dropped: Mapping[str, int] = {}

    def a_topic_is_dropped(self) -> Iterator[Cause]:
        """Yield a cause for each topic that has a backlog, and to which no member subscribes."""
        for topic, lag in self.dropped.items():
            yield Cause(topic=topic, detail=f"it has {lag} unread messages there")

    def names_lack_a_subscriber(self) -> Iterator[Cause]:
        """Yield a cause if messages of a lite consumer group wait for a subscription."""
        if self.unsubscribed:
            count = sum(queue.passed for queue in self.unsubscribed)
            detail = f"they have {count} of its {self.lag} unfinished messages in a broker group"
            yield Cause(topic=self.unsubscribed[0].topic, detail=detail)

    def losses(self, kind: Kind) -> Iterator[Cause]:
        """Yield the causes of one kind among the removed messages."""
        return (cause for cause in self.removed if cause.kind == kind)

    def a_client_is_outdated(self) -> Iterator[Cause]:
        """Yield a cause if the library of a member can reorder messages at its shutdown."""
        if self.upgrades:
            releases = ", ".join(sorted(set(self.upgrades.values()))[:_MAX_CLIENTS])
            yield Cause(clients=sorted(self.upgrades), detail=f"use {releases} or later")

    def a_client_lacks_a_library(self) -> Iterator[Cause]:
        """Yield a cause if members cannot decompress some messages."""
        if self.lacking:
            libraries = "; ".join(sorted(set(self.lacking.values()))[:_MAX_CLIENTS])
            yield Cause(clients=sorted(self.lacking), detail=f"install {libraries}")

    def a_member_may_not_pull(self) -> Iterator[Cause]:
        """Yield a cause if a group by key rejects the pulls of a member."""
        if self.rejected_pulls:
            blocks = bool(self.late) and not any(queue.moves(self.now) for queue in self.queues)
            yield Cause(detail=self.rejected_pulls, blocks=blocks)

    def most_deliveries_fail(self) -> Iterator[Cause]:
        """Yield a cause if most recent deliveries end in a retry or a dead letter."""
        if self.failures:
            yield Cause(detail=self.failures)

    def a_retry_has_failed_often(self) -> Iterator[Cause]:
        """Yield a cause for one such message."""
        if self.retried is not None:
            yield self.retried

    def members_crash(self) -> Iterator[Cause]:
        """Yield the crashing message; else each queue that outlasts its members unexplained."""
        if self.crashing is not None:
            yield self.crashing
        elif not self.is_blocked:
            yield from self.crashes

    def the_lag_grows(self) -> Iterator[Cause]:
        """Yield a cause if the group works, and its lag has grown throughout the trend."""
        if self._is_working and len(self.samples) > _TREND:
            (first_ms, first), (last_ms, last) = self.samples[0], self.samples[-1]
            if last > first and any(queue.moves(self.now) for queue in self.late):
                seconds = (last_ms - first_ms) // 1000
                yield Cause(detail=f"the lag grew from {first} to {last} in {seconds} s")

    def a_message_exceeds_the_wait_limit(self) -> Iterator[Cause]:
        """Yield a cause for each queue whose head is older than the limit, the oldest first."""
        for queue in sorted(self.queues, key=lambda q: q.stored_ms) if self.max_wait_ms else ():
            if self.now.age_ms(queue.stored_ms) > self.max_wait_ms:
                detail = f"the limit is {self.max_wait_ms // 1000} s"
                yield _at(queue, queue.head, detail=detail)

    def an_unread_message_expires_soon(self) -> Iterator[Cause]:
        """Yield a cause for each queue that the group will not finish in time, by time left."""
        found, needed_ms = [], self._left_ms()
        for queue in self.queues:
            age_ms = self.now.age_ms(queue.waiting_ms)
            time_ms = self.kept_ms(queue.topic) if age_ms >= STUCK * self.now.round_ms else None
            if time_ms is not None and time_ms - age_ms <= time_ms // _LAST_PART:
                offset = queue.fetched if queue.is_unordered_pop else queue.head
                found.append(_at(queue, offset, left_ms=max(time_ms - age_ms, 0)))
        found.sort(key=lambda cause: cause.left_ms)
        return (cause for cause in found if not 0 < needed_ms < cause.left_ms)

    @property
    def _is_working(self) -> bool:
        return bool(self.members) and not (self.is_blocked or self.crashes or self.crashing)

    def _left_ms(self) -> int:
        """Return when a group that catches up will have no lag; else 0."""
        if not (self._is_working and self.samples and is_behind(self.late, self.now)):
            return 0
        (first_ms, first), (last_ms, last) = self.samples[0], self.samples[-1]
        return max(last * (last_ms - first_ms) // (first - last), 1) if last < first else 0

    def _is_unjudged(self, queue: QueueFacts) -> bool:
        """Whether a head was old at its first survey, as at a new leader, and may prove stuck."""
        now = self.now
        unseen_ms = now.age_ms(queue.stored_ms) - (now.ms - queue.head_since_ms)
        is_open = queue.moved_ms is None and not now.has_passed(_JUDGED, queue.head_since_ms)
        return is_open and unseen_ms >= STALL * now.round_ms

    def _state(self, causes: Sequence[Cause]) -> State:
        kinds = {cause.kind for cause in causes}
        if not self.members and Kind.CRASH_LOOP not in kinds:
            return State.WITHOUT_MEMBERS
        if any(cause.blocks for cause in causes):
            return State.STUCK
        if Kind.FAILING_HANDLER in kinds:
            return State.FAILING
        if not (is_behind(self.late, self.now) or Kind.OVERDUE in kinds):
            return State.UNKNOWN if any(map(self._is_unjudged, self.late)) else State.KEEPING_UP
        if len(self.samples) <= 1:
            return State.UNKNOWN
        return State.CATCHING_UP if self._left_ms() else State.FALLING_BEHIND

    def report(self, causes: Sequence[Cause]) -> GroupReport:
        """Return the group's state, with its confirmed causes."""
        report = GroupReport(state=self._state(causes), members=self.members)
        report.lag = self.lag + sum(self.dropped.values())
        report.lag_ms = max((self.now.age_ms(q.stored_ms) for q in self.queues), default=0)
        report.left_ms = self._left_ms() if report.state == State.CATCHING_UP else 0
        report.max_wait_ms = self.max_wait_ms
        report.causes = merged(causes)[:MAX_CAUSES] if causes else []
        for cause in report.causes:
            cause.clients = list(map(short_name, cause.clients[:_MAX_CLIENTS]))
        return report


def _at(queue: QueueFacts, offset: int, *, detail: str = "", left_ms: int = 0) -> Cause:
    ids = [queue.queue_id]
    return Cause(topic=queue.topic, queue_ids=ids, offset=offset, detail=detail, left_ms=left_ms)
