"""Counts the backlog that a fault leaves for consumers."""

import time
from contextlib import suppress

from ledgermq.local.chaos.auditing.traffic import Traffic, Unanswered
from ledgermq.local.chaos.auditing.watch import Watch, may_be_ordered
from ledgermq.tooling.report.record import BACKLOG, Occurrence, reading

# A single message cannot be overtaken.
_LEAST = 2


class Waiting:
    """The messages that are stored from now on, and that their consumer groups do not finish."""

    def __init__(self, traffic: Traffic, watch: Watch) -> None:
        self._traffic = traffic
        self._watch = watch
        self._begun_ns = time.monotonic_ns()
        for progress in watch.groups.copy().values():
            may_be_ordered(traffic, progress.audit)  # its members may be gone soon
        self._ends = {subject: end for subject, (end, _) in self._look().items()}

    def counts(self) -> dict[str, int]:
        """Return their number by subject."""
        return {
            subject: min(lag, end - self._ends.get(subject, end))
            for subject, (end, lag) in self._look().items()
        }

    def note(self) -> None:
        """Record the backlog to which the consumers return now."""
        lasted_ns = time.monotonic_ns() - self._begun_ns
        for subject, count in self.counts().items():
            if count >= _LEAST:
                self._watch.note(Occurrence(BACKLOG, subject, self._begun_ns, count, "", lasted_ns))

    def _look(self) -> dict[str, tuple[int, int]]:
        """Return the numbers of stored and of unfinished messages, by subject."""
        found = {}
        with suppress(*Unanswered):
            for progress, topic in self._watch.readings():
                lags = self._traffic.admin.lag(progress.audit.name, topic)
                sums = sum(each.end for each in lags), sum(each.lag for each in lags)
                found[reading(progress.audit.name, topic)] = sums
        return found
