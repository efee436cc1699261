"""Gives a consumer group its state, from its queues and the causes that are confirmed. No I/O."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from ledgermq.base.errors import short_name
from ledgermq.remoting.bodies.health import Cause, GroupReport, Kind, State
from ledgermq.remoting.shares import merged

from .facts import STUCK, Now, QueueFacts

# A time on the monotonic clock, and the group's lag then.
Sample = tuple[int, int]

# The trend of the lag spans this many rounds. While a group keeps up it spans two, so that the
# peak of a burst is the start of its trend.
_TREND: Final = 12
# Retention is reported during the last 1/4 of a message's time.
_LAST_PART: Final = 4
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


def report_of(
    members: int,
    queues: Sequence[QueueFacts],
    causes: Sequence[Cause],
    samples: Sequence[Sample],
    kept_ms: Callable[[str], int | None],
    now: Now,
) -> GroupReport:
    """Return a group's state, with all causes.

    Args:
        members: their number.
        queues: those with a lag.
        causes: the confirmed ones.
        samples: see `with_sample`.
        kept_ms: returns how long a topic's unread messages are kept; None: for ever.
        now: the clocks.
    """
    report = GroupReport(
        members=members,
        lag=sum(queue.lag for queue in queues),
        lag_ms=max((now.age_ms(queue.stored_ms) for queue in queues), default=0),
    )
    causes = list(causes)
    if not members and not any(cause.kind == Kind.CRASH_LOOP for cause in causes):
        report.state = State.WITHOUT_MEMBERS
    elif any(cause.blocks for cause in causes):
        report.state = State.STUCK
    elif not is_behind(queues, now):
        report.state = State.KEEPING_UP
    elif len(samples) > 1:
        (first_ms, first), (last_ms, last) = samples[0], samples[-1]
        report.state = State.CATCHING_UP if last < first else State.FALLING_BEHIND
        if last < first:
            report.left_ms = last * (last_ms - first_ms) // (first - last)
        elif last > first and len(samples) > _TREND and any(q.moves(now) for q in queues):
            detail = f"the lag grew from {first} to {last} in {(last_ms - first_ms) // 1000} s"
            causes.append(Cause(kind=Kind.TOO_SLOW, detail=detail))
    expiring = sorted(_expiring(queues, kept_ms, now), key=lambda cause: cause.left_ms)
    causes += [c for c in expiring if not 0 < report.left_ms < c.left_ms]
    report.causes = merged(causes)[:MAX_CAUSES] if causes else []
    for cause in report.causes:
        cause.clients = list(map(short_name, cause.clients[:_MAX_CLIENTS]))
    return report


def _expiring(
    queues: Sequence[QueueFacts], kept_ms: Callable[[str], int | None], now: Now
) -> Iterator[Cause]:
    for queue in queues:
        age_ms = now.age_ms(queue.waiting_ms)
        time_ms = kept_ms(queue.topic) if age_ms >= STUCK * now.round_ms else None
        if time_ms is not None and time_ms - age_ms <= time_ms // _LAST_PART:
            yield Cause(
                kind=Kind.RETENTION,
                topic=queue.topic,
                queue_ids=[queue.queue_id],
                offset=queue.fetched if queue.is_unordered_pop else queue.head,
                left_ms=max(time_ms - age_ms, 0),
            )
