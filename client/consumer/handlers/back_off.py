"""Limits the calls and retries of a batch handler that keeps failing and does not say why. No I/O.

Only a success can tell many bad messages from an outage. So a worker that *backs off* looks for one
at a limited rate: it goes on with new messages, and tries those of failed batches singly. The
*singles*, which have failed alone, come last. They use a retry only about every two minutes; their
other calls are *free*. If they fill the worker, it returns some instead of leasing more.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

from ledgermq.client.decisions import Reject, Retry
from ledgermq.client.errors import MissingLibrary

from .ready_queue import Delivery

_FAILURES: Final = 12
CALLS_PER_S: Final = 15
_ROUND_S: Final = 120.0
# The time between two calls with singles: if none is due, and while other messages are ready.
_IDLE_S, _BUSY_S = 1.0, 5.0
# Fewer new messages are tried singly, because a failed batch costs one more call.
_MIN_BATCH: Final = 10
# The broker copies a returned message, so each call allows only a few returns.
_RETURNS_PER_CALL, _MAX_RETURNS = 3, 30
# A returned key needs no copy, but precedes new keys. Its delay lets so many come back in a second.
_KEYS_PER_S, _MAX_COUNTED = 60, 600
_MAX_KNOWN: Final = 100_000
# By name, because each database driver has its own classes: those of PEP 249, and asyncpg's.
_ROW_ERRORS: Final = {"DataError", "IntegrityError", "IntegrityConstraintViolationError"}


def is_about_data(error: BaseException) -> bool:
    """Return whether an error shows a bad message, which must not slow the worker."""
    if isinstance(error, Reject | MissingLibrary | ValueError | LookupError | TypeError):
        return not isinstance(error, OSError)  # an invalid certificate is also a ValueError
    return any(kind.__name__ in _ROW_ERRORS for kind in type(error).__mro__)


class Choice[D: Delivery](NamedTuple):
    """The ready messages in a new order; the next call gets the first `size`.

    Attributes:
        spare: the singles among the others, if they are the majority.
    """

    ready: list[D]
    size: int
    spare: list[D]


class BackOff[D: Delivery]:
    """The failures of one batch handler. Times are seconds of a monotonic clock.

    Args:
        is_part: returns whether a message belongs to a failed batch.

    Attributes:
        failures: the calls that have failed in a row.
        call_s: the earliest time of the next call.
        returns: how many unordered singles the worker may return now.
    """

    def __init__(self, max_retries: int, is_part: Callable[[D], object]) -> None:
        self.failures = self.returns = self._calls = 0
        self.call_s = self._since_s = self._single_s = 0.0
        self._max_retries, self._is_part = max_retries, is_part
        # By message id: when a single has last used a retry, or has first failed here.
        self._counted_s: OrderedDict[str, float] = OrderedDict()
        # The ids of those that have failed in this row.
        self._failing: set[str] = set()

    @property
    def is_active(self) -> bool:
        """Whether the worker backs off."""
        return self.failures >= _FAILURES

    @property
    def idle_call_s(self) -> float:
        """The time of the next call if only singles are ready, and none is due."""
        return self._single_s + _IDLE_S

    @property
    def key_delay_s(self) -> float:
        """How long a returned key stays at the broker."""
        return max(len(self._failing) / _KEYS_PER_S, 1)

    @property
    def _round_s(self) -> float:
        """The time between two retries of a message. A few that fail are probably bad."""
        return min(len(self._failing) * (len(self._failing) - 1), _ROUND_S)

    def choose(self, ready: list[D], now_s: float) -> Choice[D]:
        """Decide about the next call; `call_s` must have come."""
        new, parts, due, early = list[D](), list[D](), list[D](), list[D]()
        due_s = now_s - self._round_s
        for received in ready:
            if (counted_s := self._counted_s.get(received.message.msg_id)) is not None:
                (due if counted_s <= due_s else early).append(received)
            elif received.message.reconsume_times:
                due.append(received)
            else:
                (parts if self._is_part(received) else new).append(received)
        # Bad messages often come in a row. So jump, and let the neighbours follow a success.
        jump = len(parts) * 3 // 8
        parts, singles, size = parts[jump:] + parts[:jump], due + early, 1
        wait_s = _BUSY_S if new or parts else 0 if due else _IDLE_S
        if singles and now_s >= self._single_s + wait_s:
            self._single_s, first = now_s, [singles.pop(0), *parts, *new]
        elif new and (self._calls % 2 or not parts):
            first, size = new + parts, len(new) if len(new) >= _MIN_BATCH else 1
        else:
            first = parts + new
        if first:
            self._calls, self.call_s = self._calls + 1, now_s + 1 / CALLS_PER_S
            self.returns = min(self.returns + _RETURNS_PER_CALL, _MAX_RETURNS)
        spare = singles if len(singles) >= len(first) else []
        return Choice(first + singles, min(size, len(first)), spare)

    def end(self, succeeded: list[D]) -> None:
        """Record a call that has succeeded, or whose failure is explained."""
        self.failures, self.call_s = 0, 0.0
        self._failing.clear()
        for received in succeeded if self._counted_s else ():
            self._counted_s.pop(received.message.msg_id, None)

    def failed(self, batch: list[D], error: BaseException, now_s: float) -> bool:
        """Record a failure; return whether it was a free call with one message."""
        if isinstance(error, Retry) or is_about_data(error):
            self.end([])
            return False
        was_active, message = self.is_active, batch[0].message
        self.failures += 1
        if was_active:  # the calls that were running at the start count too
            paced_s = self._since_s + (self.failures - _FAILURES) / CALLS_PER_S
            self.call_s = max(self.call_s, paced_s)
        else:
            self._since_s = now_s
        if len(batch) > 1:
            return False
        if len(self._failing) < _MAX_COUNTED:
            self._failing.add(message.msg_id)
        is_early = now_s < self._counted_s.setdefault(message.msg_id, now_s) + self._round_s
        # The first retry makes room for new messages, also in a consumer that pulls.
        is_first = message.reconsume_times == 0 < self._max_retries
        if not (is_free := was_active and is_early and not is_first):
            self._counted_s[message.msg_id] = now_s
        if len(self._counted_s) > _MAX_KNOWN:
            self._counted_s.popitem(last=False)
        return is_free
