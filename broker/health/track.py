"""The history of one consumer group: when to inspect it, and which causes have lasted. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from ledgermq.remoting.bodies.health import Cause, GroupReport

from .causes import Suspicion
from .facts import CONFIRM, Now, QueueFacts
from .restarts import Restarts
from .state import Sample

# Confirmed causes are checked again after this many rounds, unless members or queues change.
_RECHECK: Final = 12


@dataclass(slots=True)
class Track:
    """What the surveys and inspections of a group have found.

    A survey measures the queues. An inspection asks the members, and finds the suspicions.

    Attributes:
        queues: those with a lag, by their places.
        report: the result of the last survey.
        restarts: the only part that outlasts the members.
    """

    queues: dict[tuple[str, int], QueueFacts] = field(default_factory=dict)
    samples: list[Sample] = field(default_factory=list)
    report: GroupReport = field(default_factory=GroupReport)
    restarts: Restarts = field(default_factory=Restarts)
    # A hash of the members and the stalled queues, when the last inspection was requested.
    _inspected: int = 0
    _inspected_ms: int = 0
    # By the key of a suspicion: since when it lasts.
    _since_ms: dict[object, int] = field(default_factory=dict)
    _confirmed: tuple[Suspicion, ...] = ()

    @property
    def is_quiet(self) -> bool:
        """Whether nothing is suspicious, and no message has waited from one survey to the next."""
        return not (self.report.lag_ms or self.report.causes or self._since_ms)

    def needs_inspection(self, shape: int, now: Now, *, is_shared: bool, is_rejected: bool) -> bool:
        """Return whether to inspect the group now; a healthy one only when its members change.

        Args:
            shape: a hash of its members and their topics.
            is_shared: it has several members.
        """
        stalled = [(*q.place, q.head) for q in self.queues.values() if q.is_stalled(now)]
        is_of_interest = is_shared or stalled or is_rejected
        situation = hash((shape, is_rejected, *stalled)) if is_of_interest else 0
        is_open = len(self._since_ms) > len(self._confirmed)
        is_troubled = bool(stalled or self._since_ms or is_rejected)
        rounds = _RECHECK if self._confirmed else CONFIRM
        is_due = is_troubled and now.has_passed(rounds, self._inspected_ms)
        if situation == self._inspected and not (is_open or is_due):
            return False
        self._inspected, self._inspected_ms = situation, now.ms
        return bool(situation or self._since_ms)

    def inspected(self, found: Iterable[Suspicion], now: Now) -> None:
        """Replace the suspicions by those of an inspection that started at `now`."""
        by_key = {suspicion.key: suspicion for suspicion in found}
        self._since_ms = {key: self._since_ms.get(key, now.ms) for key in by_key}
        self._confirmed = tuple(
            one for key, one in by_key.items() if now.has_passed(one.rounds, self._since_ms[key])
        )

    def causes(self) -> list[Cause]:
        """Return the confirmed causes, without those of queues that have moved since."""
        return [
            cause
            for cause, _, head in self._confirmed
            if head is None
            or (
                (queue := self.queues.get((cause.topic, cause.queue_ids[0]))) and queue.head == head
            )
        ]
