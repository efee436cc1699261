"""Decides how and when the messages of failed batches are handled again. No I/O.

A failed batch is split into halves, which isolates a bad message. After a `Retry` without names,
the halves wait for its delay. One message cannot fail disjoint calls, so after several of those the
worker makes only *probes*, calls with one message, until one succeeds. `BackOff` has the rule for
other errors.
"""

from collections import OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ledgermq.client.decisions import Retry

from .back_off import is_about_data
from .ready_queue import Delivery
from .retry_rules import RetryRules

_DISJOINT_FAILURES: Final = 3
# The pause after a failed probe grows slowly, because a few good messages may be among bad ones.
FIRST_PAUSE_S, MAX_PAUSE_S, _GROWTH = 0.02, 5.0, 1.25
_MIN_RETRY_PAUSE_S, MAX_DELAY_S = 0.1, 60.0
_MAX_KNOWN: Final = 100_000
_MAX_TIMED_OUT: Final = 256


@dataclass(eq=False)
class Split:
    """All parts of one failed batch; `has_succeeded`: one has, so the others have bad messages."""

    has_succeeded: bool = False


class Splits[D: Delivery]:
    """The failures of one batch handler. Times are seconds of a monotonic clock.

    Attributes:
        failures: the disjoint calls that have raised `Retry` since the last success.
        probe_s: the time of the next probe.
    """

    def __init__(self, rules: RetryRules) -> None:
        self.failures = 0
        self.probe_s = 0.0
        self._rules = rules
        # Split and batch size by message id, because a returned message may come back.
        self._parts: OrderedDict[str, tuple[Split, int]] = OrderedDict()
        # Since the last success: the ids of the first failed calls, and the batches that timed out.
        self._failed: list[set[str]] = []
        self._timed_out: deque[list[D]] = deque(maxlen=_MAX_TIMED_OUT)
        self._lone_failures = 0
        self._probe: D | None = None
        self._pause_s = FIRST_PAUSE_S

    @property
    def is_probing(self) -> bool:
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
        A handler may raise `Retry` for every new message, so those that have waited go first,
        for half of their retries.
        """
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
        self._timed_out.clear()
        self._failed, self._probe = [], None
        self.failures = self._lone_failures = 0
        self.probe_s, self._pause_s = 0.0, FIRST_PAUSE_S

    def failed(self, batch: list[D], error: BaseException, now_s: float) -> float:
        """Record a failure, and limit the next batches of its messages; return their delay."""
        split = self.split_of(batch[0]) or Split()
        is_new = not all(received.message.reconsume_times for received in batch)
        may_be_outage = is_new and not split.has_succeeded
        self._lone_failures += may_be_outage and len(batch) == 1 and not is_about_data(error)
        if is_probe := batch[0] is self._probe:
            self._probe, self.probe_s = None, now_s
        if may_be_outage and isinstance(error, Retry):
            self._count(batch)
            if is_probe:
                self.probe_s += self._pause_s
                self._pause_s = min(self._next_pause(error), MAX_PAUSE_S)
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

    def _next_pause(self, retry: Retry) -> float:
        if retry.delay is None:
            return _GROWTH * self._pause_s
        return min(2 * self._pause_s, max(retry.delay, _MIN_RETRY_PAUSE_S))

    def _count(self, batch: list[D]) -> None:
        if self.is_probing:
            self.failures += 1
            return
        ids = {received.message.msg_id for received in batch}
        self._failed = [*filter(ids.isdisjoint, self._failed), ids]
        self.failures = len(self._failed)
