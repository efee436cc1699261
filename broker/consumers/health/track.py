"""The history of one consumer group: when to inspect it, and which causes have lasted. No I/O."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from ledgermq.remoting.bodies.health import HOLDUPS, Cause, GroupReport

from .backlog import Reading
from .facts import CONFIRM, Now, QueueFacts
from .outcomes import Outcomes, Totals
from .progress import Sample
from .restarts import Restarts
from .rules import IN_TIME, Suspicion

# Confirmed causes are checked again after this many rounds, unless members or queues change.
_RECHECK: Final = 12


@dataclass(slots=True)
class Suspicions:
    """The rules that apply to a group.

    Attributes:
        confirmed: those that have lasted for their delay.
    """

    confirmed: tuple[Suspicion, ...] = ()
    # By the key of a suspicion: since when it lasts.
    _since_ms: dict[object, int] = field(default_factory=dict)

    def __len__(self) -> int:
        return len(self._since_ms)

    def replace(self, found: Iterable[Suspicion], now: Now) -> None:
        """Set the rules that apply now."""
        by_key = {suspicion.key: suspicion for suspicion in found}
        self._since_ms = {key: self._since_ms.get(key, now.ms) for key in by_key}
        self.confirmed = tuple(
            one for key, one in by_key.items() if now.has_passed(one.delay, self._since_ms[key])
        )


@dataclass(slots=True)
class Track:
    """What the surveys and inspections of a group have found.

    A survey measures the queues. An inspection asks the members.

    Attributes:
        queues: the queues with a lag, by topic and queue id.
        judged: `queues` without those whose messages are within the group's wait limit.
        report: the result of the last survey.
        surveyed, inspected: the suspicions of the last survey, and of the last inspection.
        lacks_reports: a member sent no report to the last inspection, and may send one to the next.
        readings: the topics of the last survey.
        fingerprint: a hash of its inputs, if the group was idle before it; else None.
        restarts, outcomes: the only fields that are kept when all members have left.
    """

    queues: dict[tuple[str, int], QueueFacts] = field(default_factory=dict)
    judged: dict[tuple[str, int], QueueFacts] = field(default_factory=dict)
    samples: list[Sample] = field(default_factory=list)
    report: GroupReport = field(default_factory=GroupReport)
    surveyed: Suspicions = field(default_factory=Suspicions)
    inspected: Suspicions = field(default_factory=Suspicions)
    lacks_reports: bool = False
    readings: Sequence[Reading] = ()
    fingerprint: int | None = None
    restarts: Restarts = field(default_factory=Restarts)
    outcomes: Outcomes = field(default_factory=Outcomes)
    # A hash of the members and the stalled queues, when the last inspection was requested.
    _situation: int = 0
    _inspected_ms: int = 0
    _totals: Totals | None = None

    @property
    def is_quiet(self) -> bool:
        """Whether nothing is suspicious, and no message has waited from one survey to the next."""
        return not (self.report.lag_ms or self.surveyed or self.inspected)

    @property
    def is_idle(self) -> bool:
        """Whether the group has no backlog and no traffic, so that time alone changes nothing."""
        is_open = self.report.lag or self.report.causes or self.lacks_reports
        return self.outcomes.is_idle and not is_open and self.is_quiet

    def measured(self, queues: Iterable[QueueFacts], max_wait_ms: int, now: Now) -> None:
        """Replace the queues by those of a survey."""
        self.queues = {queue.place: queue for queue in queues}
        self.judged = {
            place: queue
            for place, queue in self.queues.items()
            if now.age_ms(queue.stored_ms) >= max_wait_ms
        }

    def needs_inspection(self, shape: int, now: Now, *, is_shared: bool, is_rejected: bool) -> bool:
        """Return whether to inspect the group now; a healthy one rarely.

        Args:
            shape: a hash of its members and their topics.
            is_shared: it has several members.
        """
        stalled = [(*q.place, q.head) for q in self.judged.values() if q.is_stalled(now)]
        is_of_interest = is_shared or stalled or is_rejected
        situation = hash((shape, is_rejected, *stalled)) if is_of_interest else 0
        found = self.inspected
        is_open = len(found) > len(found.confirmed)
        may_hide = self._may_hide_a_holdup(now, is_shared=is_shared)
        is_troubled = bool(stalled or found or is_rejected or self.lacks_reports or may_hide)
        may_change = self.lacks_reports or any(s.cause.kind in HOLDUPS for s in found.confirmed)
        rounds = _RECHECK if found.confirmed and not may_change else CONFIRM
        is_due = is_troubled and now.has_passed(rounds, self._inspected_ms)
        if situation == self._situation and not (is_open or is_due):
            return False
        self._situation, self._inspected_ms, self._totals = situation, now.ms, self.outcomes.totals
        return bool(situation or found or may_hide)

    def _may_hide_a_holdup(self, now: Now, *, is_shared: bool) -> bool:
        """Whether a member may keep returning popped messages, which need not stall a queue."""
        totals, before = self.outcomes.totals, self._totals or Totals(0)
        if totals is None or not any(one.is_popped for one in self.readings):
            return False
        # A returned message is copied. A returned key leaves no trace if another member takes it.
        is_due = is_shared and now.has_passed(_RECHECK, self._inspected_ms)
        return totals.retries != before.retries or (is_due and totals.first != before.first)

    def _current(self) -> Iterator[Cause]:
        """Yield what the inspections have confirmed, except about queues that have moved since."""
        for cause, _, head in self.inspected.confirmed:
            queue = None if head is None else self.judged.get((cause.topic, cause.queue_ids[0]))
            if head is None or (queue is not None and queue.head == head):
                yield cause

    def causes(self) -> list[Cause]:
        """Return the causes that the inspections have confirmed."""
        return [cause for cause in self._current() if cause.kind != IN_TIME]

    def late(self) -> list[QueueFacts]:
        """Return the judged queues, without those whose handler runs within its own timeout."""
        in_time = {(c.topic, c.queue_ids[0]) for c in self._current() if c.kind == IN_TIME}
        return [queue for place, queue in self.judged.items() if place not in in_time]
