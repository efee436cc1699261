"""What has become of a consumer group's recent deliveries, from the growth of totals. No I/O."""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec import Struct

from .facts import CONFIRM, STALL, Now

# The recent deliveries are those of the last `STALL` rounds, but of at least so many new messages.
# So one message that fails again and again does not decide.
MIN_MESSAGES: Final = 10
# Failures are forgotten after this many rounds without another one.
_FORGET: Final = 120
# A handler fails if so many deliveries fail for each one that succeeds.
_FAILED_PER_SUCCESS: Final = 3


class Totals(Struct, gc=False):
    """Counts of a consumer group that only grow, unless its offsets or its members change.

    Attributes:
        shape: a hash of its topics and filters. Of totals with different shapes, only `delivered`
            and `dead` can be compared.
        first, again: deliveries of new messages, and of retries.
        retries, dead: the copies of failed messages.
        is_given_back: the newest retries are messages that a consumer has not handled.
        delivered: the messages that this node has sent to its members.
        committed: the sum of its offsets.
        uncommitted: the pulled messages among `first` and `again` that may still fail; it can fall.
    """

    shape: int
    first: int = 0
    again: int = 0
    retries: int = 0
    dead: int = 0
    is_given_back: bool = False
    delivered: int = 0
    committed: int = 0
    uncommitted: int = 0


class _Growth(NamedTuple):
    """How much the totals have grown between two surveys; `ms` is the time of the second."""

    ms: int
    first: int
    again: int
    retries: int
    dead: int
    uncommitted_before: int


@dataclass(slots=True)
class Outcomes:
    """The recent deliveries of one consumer group.

    Attributes:
        totals: those of the last survey.
    """

    totals: Totals | None = None
    _has_changed: bool = False
    _is_failing: bool = False
    _recent: list[_Growth] = field(default_factory=list)
    _failed_ms: int | None = None
    # When the group got its first message after its last commit.
    _uncommitted_ms: int | None = None

    def add(self, totals: Totals, now: Now) -> None:
        """Add a survey."""
        before, self.totals = self.totals, totals
        self._has_changed = before not in (None, totals)
        if before is None or totals.committed != before.committed:
            has_never_committed = totals.delivered and not totals.committed
            self._uncommitted_ms = now.ms if has_never_committed else None
        elif totals.delivered > before.delivered and self._uncommitted_ms is None:
            self._uncommitted_ms = now.ms
        if before is None:
            return
        if before.shape == totals.shape:
            grown = (
                totals.first - before.first,
                totals.again - before.again,
                0 if totals.is_given_back else totals.retries - before.retries,
                totals.dead - before.dead,
            )
            first, again, retries, dead = (max(count, 0) for count in grown)
            self._add_growth(_Growth(now.ms, first, again, retries, dead, before.uncommitted), now)
        elif totals.dead > before.dead and (delivered := totals.delivered - before.delivered) > 0:
            dead = min(totals.dead - before.dead, delivered)
            self._add_growth(_Growth(now.ms, delivered, 0, 0, dead, before.uncommitted), now)

    def _add_growth(self, growth: _Growth, now: Now) -> None:
        recent = self._recent
        if growth.retries or growth.dead:
            self._failed_ms = now.ms
        elif self._failed_ms is not None and now.has_passed(_FORGET, self._failed_ms):
            self._failed_ms, self._is_failing = None, False
            recent.clear()
        if not (growth.first or growth.again or growth.retries or growth.dead):
            return
        recent.append(growth)
        messages = sum(one.first for one in recent)
        while len(recent) > _FORGET or (
            now.has_passed(STALL, recent[0].ms) and messages - recent[0].first >= MIN_MESSAGES
        ):
            messages -= recent.pop(0).first

    @property
    def is_idle(self) -> bool:
        """Whether the last survey has changed no total, and all failures are forgotten."""
        return not self._has_changed and self._failed_ms is None

    def is_uncommitted(self, now: Now) -> bool:
        """Whether the group has got messages some rounds ago, and has not committed since."""
        return self._uncommitted_ms is not None and now.has_passed(CONFIRM, self._uncommitted_ms)

    def failures(self, *, has_backlog: bool) -> str:
        """Return the evidence that most recent deliveries fail; "" if they do not.

        Retries count only while the group has a backlog: without one, they have succeeded.
        Uncommitted pulls have no known outcome, so they neither start nor end a finding.
        """
        if self._failed_ms is None or self.totals is None:
            return ""
        _, first, again, retries, dead, _ = map(sum, zip(*self._recent, strict=True))
        failed = retries + dead
        undecided = self.totals.uncommitted - min(one.uncommitted_before for one in self._recent)
        succeeded = max(first + again - failed - (max(undecided, 0) if self._is_failing else 0), 0)
        is_failing = dead > succeeded or (has_backlog and failed > _FAILED_PER_SUCCESS * succeeded)
        self._is_failing = is_failing and (self._is_failing or first >= MIN_MESSAGES)
        if not self._is_failing:
            return ""
        return (
            f"{failed} of the last {failed + succeeded} deliveries have failed, and {dead} messages"
            " have become dead letters"
        )
