"""Decides how and when the messages of failed batches are handled again. No I/O.

A failure may mean a bad message, or an outage of the handler's database. A failed batch is split
into halves, which isolates a bad message. But one bad message cannot fail disjoint calls. After
several of those the worker *backs off*: it makes only *probes*, calls with one message, until one
succeeds. A larger probe could not tell an outage from many bad messages. Nor can time, so the
pauses shrink again unless the error itself shows an outage.
"""

import re
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Generic

from ledgermq.client.decisions import Reject, Retry

from .ready_queue import D
from .retry_rules import RetryRules

_DISJOINT_FAILURES: Final = 3
# The pause after a failed probe grows slowly, because a few good messages may be among bad ones.
FIRST_PAUSE_S, MAX_PAUSE_S, _GROWTH = 0.02, 5.0, 1.25
_MIN_RETRY_PAUSE_S, MAX_DELAY_S = 0.1, 60.0
_MAX_KNOWN: Final = 100_000
# By name, because each database driver has its own classes: those of PEP 249, and asyncpg's.
_ROW_ERRORS: Final = {"DataError", "IntegrityError", "IntegrityConstraintViolationError"}
# Parts of the names of such classes that show an outage.
_OUTAGE: Final = re.compile(
    "Connect|Time[dD]?[oO]ut|Unavailable|Operational|Interface|Network|Transport|SSL|gaierror"
)
_MAX_CAUSES: Final = 5
# Other errors delay the messages behind them for about this long.
DOUBT_S: Final = 60.0


def _is_about_data(error: BaseException) -> bool:
    """Return whether an error shows a bad message. Probes would take hours for many of those."""
    if isinstance(error, Reject | ValueError | LookupError | TypeError):
        return not isinstance(error, OSError)  # an invalid certificate is also a ValueError
    return any(kind.__name__ in _ROW_ERRORS for kind in type(error).__mro__)


def _shows_outage(error: BaseException) -> bool:
    """Return whether an error, or one of its causes, is about a service and not about a message."""
    for _ in range(_MAX_CAUSES):
        names = " ".join(kind.__name__ for kind in type(error).__mro__)
        if isinstance(error, Retry) or type(error) is OSError or _OUTAGE.search(names):
            return True
        error = error.__cause__ or error.__context__ or error
    return False


@dataclass(eq=False)
class Split:
    """All parts of one failed batch; `has_succeeded`: one has, so the others have bad messages."""

    has_succeeded: bool = False


class Splits(Generic[D]):
    """The failures of one batch handler. Times are seconds of a monotonic clock.

    Attributes:
        failures: the disjoint calls that have failed since the last success.
        probe_s: while the worker backs off, the time of its next probe.
    """

    def __init__(self, rules: RetryRules) -> None:
        self.failures = 0
        self.probe_s = 0.0
        self._rules = rules
        self._was_retry = False
        # Split and batch size by message id, because a returned message may come back.
        self._parts: OrderedDict[str, tuple[Split, int]] = OrderedDict()
        # Since the last success: the ids of the first failed calls, and the batches that timed out.
        self._failed: list[set[str]] = []
        self._timed_out: list[list[D]] = []
        self._lone_failures = 0
        self._probe: D | None = None
        self._pause_s = FIRST_PAUSE_S
        # When the back-off began.
        self._since_s = 0.0

    @property
    def is_backing_off(self) -> bool:
        """Whether the worker makes only probes."""
        return self.failures >= _DISJOINT_FAILURES

    def restore_limit(self, received: D) -> bool:
        """Limit the batch of a message that was returned; return whether it was."""
        part = self._parts.get(received.message.msg_id) if self._parts else None
        if part is None or 0 < received.max_batch <= part[1]:
            return False
        received.max_batch = part[1]
        return True

    def split_of(self, received: D) -> Split | None:
        """Return the split to which a message belongs."""
        part = self._parts.get(received.message.msg_id)
        return part[0] if part else None

    def choose_probe(self, ready: Sequence[D], now_s: float) -> D:
        """Choose among the messages that have used the fewest retries.

        Bad messages often come in a row, so it takes the newest and the middle one in turn.
        A handler may raise `Retry` for every new message, so then those that have waited go first,
        for half of their retries.
        """
        if self._was_retry:
            most = self._rules.max_retries // 2
            ready = [each for each in ready if 0 < each.message.reconsume_times <= most] or ready
        fewest = min(received.message.reconsume_times for received in ready)
        fresh = [received for received in ready if received.message.reconsume_times == fewest]
        self._probe = fresh[-1 if self.failures % 2 else len(fresh) // 2]
        self.probe_s = now_s + MAX_PAUSE_S  # in case it hangs
        return self._probe

    def succeeded(self, batch: list[D]) -> None:
        """Record that a call has returned."""
        for received in batch if self._parts else ():
            if part := self._parts.pop(received.message.msg_id, None):
                part[0].has_succeeded = True
        # If single messages have failed too, the size of a batch has not caused its timeout.
        for timed_out in self._timed_out if self._lone_failures > 1 else ():
            for received in timed_out:
                if self._parts.pop(received.message.msg_id, None):
                    received.max_batch = len(timed_out)
        self._failed, self._timed_out, self._probe = [], [], None
        self.failures = self._lone_failures = 0
        self.probe_s, self._pause_s = 0.0, FIRST_PAUSE_S

    def failed(self, batch: list[D], error: BaseException, now_s: float) -> float:
        """Record a failure, and limit the next batches of its messages; return their delay."""
        split = self.split_of(batch[0]) or Split()
        is_new = not all(received.message.reconsume_times for received in batch)
        may_be_outage = is_new and not (split.has_succeeded or _is_about_data(error))
        if may_be_outage:
            self._was_retry = isinstance(error, Retry)
            self._count(batch, now_s)
        if batch[0] is self._probe:
            self._probe, self.probe_s = None, now_s + self._pause_s * may_be_outage
            if may_be_outage:
                self._pause_s = min(self._next_pause(error, now_s), MAX_PAUSE_S)
        if len(batch) == 1:
            self._parts.pop(batch[0].message.msg_id, None)
            return 0
        size = (len(batch) + 1) // 2
        if isinstance(error, TimeoutError):  # halves would wait for the timeout again and again
            size = 1
            self._timed_out += [batch] * may_be_outage
        for received in batch:
            received.max_batch, self._parts[received.message.msg_id] = size, (split, size)
        while len(self._parts) > _MAX_KNOWN:
            self._parts.popitem(last=False)
        if split.has_succeeded or not isinstance(error, Retry):
            return 0
        return min(self._rules.retry_delay_s if error.delay is None else error.delay, MAX_DELAY_S)

    def _next_pause(self, error: BaseException, now_s: float) -> float:
        if isinstance(error, Retry) and error.delay is not None:
            return min(2 * self._pause_s, max(error.delay, _MIN_RETRY_PAUSE_S))
        if now_s - self._since_s > DOUBT_S and not _shows_outage(error):
            return max(self._pause_s / 2, FIRST_PAUSE_S)
        return _GROWTH * self._pause_s

    def _count(self, batch: list[D], now_s: float) -> None:
        self._lone_failures += len(batch) == 1
        if self.is_backing_off:
            self.failures += 1
            return
        ids = {received.message.msg_id for received in batch}
        self._failed = [*filter(ids.isdisjoint, self._failed), ids]
        self.failures, self._since_s = len(self._failed), now_s
