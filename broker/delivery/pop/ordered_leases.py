"""Ordered pops: a consumer group leases the next messages of a queue until it acknowledges them.

The group gets no further messages of the queue during the lease. The messages stay in their queue,
and the group's offset advances with the acks. If the lease expires first, the next pop starts at
the first unacknowledged message. Source: ConsumerOrderInfoManager of RocketMQ. No I/O.
"""

from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from .lease_states import History, Report, State

# How a lease stores its state: `failed`, `is_given_back` and `is_in_progress`.
_FLAGS: Final = {
    State.TIMED: (True, False, None),
    State.SENT: (False, False, None),
    State.HELD: (False, False, True),
    State.RELEASED: (False, False, False),
    State.RETURNED: (False, True, False),
    State.FAILED: (True, True, False),
}
_STATES: Final = {flags: state for state, flags in _FLAGS.items()}


class OrderedLease(msgspec.Struct, array_like=True, frozen=True):
    """The messages of a queue that a group has popped in order.

    Attributes:
        pop_ms: time of the pop, ms since 1970.
        end: queue offset after the last message.
        waiting: the messages that are not acknowledged: queue offset -> when it is visible again.
        times, expiries, error: the `history` of the first unacknowledged message. Deliveries behind
            a failed message do not count, because the consumer may not have processed them.
        attempt: the client's id of the request; a request that repeats it gets the messages again.
        is_given_back, is_in_progress, failed: the stored form of `state`.

    Stores of 0.4.0 lack the last three fields, and older ones the last five. They have `failed` in
    the note or the row, from where a recovery takes it.
    """

    pop_ms: int
    end: int
    waiting: dict[int, int]
    times: int = 0
    attempt: str = ""
    is_given_back: bool = False
    is_in_progress: bool | None = None
    failed: bool = True
    expiries: int = 0
    error: str = ""

    @property
    def state(self) -> State:
        """What the consumer has reported."""
        if self.is_given_back:
            return State.FAILED if self.failed else State.RETURNED
        return _STATES.get((self.failed, False, self.is_in_progress), State.TIMED)

    @property
    def history(self) -> History:
        """The deliveries of the first unacknowledged message before this lease."""
        return History(self.times, self.expiries, self.error)

    @property
    def first(self) -> int:
        """Queue offset of the group's next pop."""
        return next(iter(self.waiting), self.end)

    @property
    def visible_ms(self) -> int:
        """When the group may pop the messages again, ms since 1970."""
        return max(self.waiting.values()) if self.waiting else 0

    def excludes(self, attempt: str, now_ms: int) -> bool:
        """Whether a request gets no messages of the queue now."""
        return now_ms < self.visible_ms and not (attempt and attempt == self.attempt)

    def acknowledged(self, offsets: Collection[int]) -> OrderedLease:
        """Return the lease without some of its messages."""
        left = self.waiting.copy()
        for offset in offsets if len(offsets) < len(left) else self.waiting:
            if offset in offsets:
                left.pop(offset, None)
        if self.first in offsets:
            return msgspec.structs.replace(self, waiting=left, times=0, expiries=0, error="")
        return msgspec.structs.replace(self, waiting=left)

    def clock_set(self, step_ms: int) -> OrderedLease:
        """Return the lease after a clock step; the remaining times stay the same."""
        left = {offset: ms + step_ms for offset, ms in self.waiting.items()}
        return msgspec.structs.replace(self, waiting=left)

    def taken_over(self, now_ms: int) -> OrderedLease:
        """Return the lease for a new leader; it starts now if the old leader's clock was ahead."""
        ahead_ms = self.pop_ms - now_ms
        is_ahead = ahead_ms > 0 and self.pop_ms <= self.visible_ms
        return self.clock_set(-ahead_ms) if is_ahead else self

    def in_state(self, state: State) -> OrderedLease:
        """Return the lease in another state."""
        failed, is_given_back, is_in_progress = _FLAGS[state]
        return msgspec.structs.replace(
            self, failed=failed, is_given_back=is_given_back, is_in_progress=is_in_progress
        )

    def reported(
        self, offset: int, visible_ms: int, report: Report, error: str = ""
    ) -> OrderedLease | None:
        """Return the lease with a new expiry for one message; None: the report is refused."""
        if report is Report.RETURN and offset != self.first:
            report = Report.PARTIAL_RETURN
        if (state := self.state.after(report)) is None:
            return None
        if report is not Report.FAILURE or offset != self.first:
            error = self.error
        waiting = self.waiting | {offset: visible_ms}
        return msgspec.structs.replace(self.in_state(state), waiting=waiting, error=error)


class Renewal(msgspec.Struct):
    """Renews the leases of one consumer; see `RenewLeasesRequest`.

    Attributes:
        visible_ms: their new end, ms since 1970.
        in_progress_ms: the new end of the leases in progress, unless `visible_ms` is later.
        leased: `apply` counts the unacknowledged messages of the consumer's leases here.
        in_progress: those of them whose leases are in progress.
    """

    holder: str
    pop_times: range
    visible_ms: int
    in_progress_ms: int
    leased: int = 0
    in_progress: int = 0

    def apply(self, lease: OrderedLease) -> OrderedLease | None:
        """Return a lease after the renewal; None: it stays as it is."""
        is_own = lease.attempt.startswith(self.holder) and lease.pop_ms in self.pop_times
        if not is_own or lease.state.ends_in_failure:
            return None
        visible_ms = self.visible_ms
        self.leased += len(lease.waiting)
        if lease.state is State.HELD:
            visible_ms = max(visible_ms, self.in_progress_ms)
            self.in_progress += len(lease.waiting)
        if lease.visible_ms >= visible_ms:
            return None
        return msgspec.structs.replace(lease, waiting=dict.fromkeys(lease.waiting, visible_ms))


def next_lease(
    last: OrderedLease | None,
    pop_ms: int,
    offsets: Sequence[int],
    visible_ms: int,
    attempt: str,
    state: State,
    *,
    counts_crashes: bool = False,
    trusts_returns: bool = False,
) -> OrderedLease:
    """Return the lease of a new pop; `last` is the previous lease of the queue or key, if any."""
    waiting = dict.fromkeys(offsets, visible_ms)
    failed, is_given_back, is_in_progress = _FLAGS[state]
    end = offsets[-1] + 1
    lease = OrderedLease(pop_ms, end, waiting, 0, attempt, is_given_back, is_in_progress, failed)
    if last is None or last.first != offsets[0]:
        return lease
    history = last.history
    if not attempt or attempt != last.attempt:  # a repeated request is no further delivery
        history = history.after_expiry(
            last.state, counts_crashes=counts_crashes, trusts_returns=trusts_returns
        )
    times, expiries, error = history
    return msgspec.structs.replace(lease, times=times, expiries=expiries, error=error)
