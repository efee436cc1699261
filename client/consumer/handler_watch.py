"""Finds messages that stay with the application for too long, and lets their queues go on."""

import asyncio
from itertools import islice
from time import monotonic
from typing import NamedTuple

from ledgermq.base.logger import get_logger
from ledgermq.remoting.bodies.consumer import MAX_HANDLERS, HandlerInfo

from .assignment import Received
from .member import Member
from .running_info import handler_info, reported_ms, stack_of
from .settlement import Settlement, describe
from .work import Work

log = get_logger(__name__)

_TICK_S = 1.0
# After this time a warning names the message.
SLOW_S = 60.0
# Without a timeout of its own, a message may hold up its queue for this long.
HOLD_UP_S = 900.0


class _Seen(NamedTuple):
    """A message in progress.

    Attributes:
        since_s: when it was seen first.
        held_up_since_s: since when its queue waits for it; otherwise the time of the last check.
    """

    received: Received
    since_s: float
    held_up_since_s: float


class HandlerWatch:
    """Ends handlers at their timeout, and warns before.

    Args:
        member: has the queues and the messages in progress.
        work: ends their handlers.
        settlement: delivers them again.
        timeout_s: what a message may take; None: any time, if its queue goes on meanwhile.
    """

    def __init__(
        self, member: Member, work: Work, settlement: Settlement, timeout_s: float | None
    ) -> None:
        self._member = member
        self._work = work
        self._settlement = settlement
        self._timeout_s = timeout_s
        # By id() of a message. Sampled, because a timer for each message would cost more than many
        # handlers.
        self._seen: dict[int, _Seen] = {}
        member.handlers = self._handlers

    def _handlers(self, with_stacks: bool) -> list[HandlerInfo]:
        """Describe the oldest messages in progress, and the oldest that wait for their delay."""
        found, now_s = [], monotonic()
        for key, (received, owner) in islice(self._member.in_progress.copy().items(), MAX_HANDLERS):
            seen = self._seen.get(key)
            since_s = seen.since_s if seen and seen.received is received else now_s
            found.append(handler_info(received, now_s - since_s))
            found[-1].timeout_ms = reported_ms(self._timeout_s)
            found[-1].stack = stack_of(owner) if with_stacks else None
        delayed = sorted(self._settlement.delayed(), key=lambda received: received.offset)
        return found + [handler_info(r, failed=True) for r in delayed[:MAX_HANDLERS]]

    async def run(self) -> None:
        """Check all messages in progress periodically, until cancelled."""
        tick_s = _TICK_S if self._timeout_s is None else min(_TICK_S, self._timeout_s / 4)
        now_s = monotonic()
        while True:
            await asyncio.sleep(tick_s)
            last_s, now_s = now_s, monotonic()
            before, self._seen = self._seen, {}
            for key, (received, owner) in self._member.in_progress.copy().items():
                seen = before.get(key)
                if seen is None or seen.received is not received:
                    seen = _Seen(received, now_s, now_s)
                if not _holds_up_its_queue(received):
                    seen = seen._replace(held_up_since_s=now_s)
                self._seen[key] = seen
                if (error := self._error(seen, now_s)) is not None:
                    await self._work.expire(received, owner, error)
                elif last_s - seen.since_s < SLOW_S <= now_s - seen.since_s:
                    self._warn(received)
            for assignment in list(self._member.assignments.values()):
                queue = assignment.process_queue
                if queue is not None and assignment.waits_for_oldest(queue):
                    await self._settlement.send_back_waiting(queue)

    def _error(self, seen: _Seen, now_s: float) -> TimeoutError | None:
        """Return why a message has taken too long; None if it has not."""
        if self._timeout_s is not None:
            if now_s - seen.since_s >= self._timeout_s:
                return TimeoutError(f"not done within handler_timeout={self._timeout_s:g} s")
        elif now_s - seen.held_up_since_s >= HOLD_UP_S:
            return TimeoutError(
                f"its queue has waited for it for {HOLD_UP_S:g} s; handler_timeout= allows more"
            )
        return None

    def _warn(self, received: Received) -> None:
        log.warning(
            "%s is not done after %g s; %d later messages of its queue are, and come again if this"
            " process is killed (%s)",
            describe(received),
            SLOW_S,
            received.process_queue.done_ahead,
            "handler_timeout= limits the time"
            if self._timeout_s is None
            else f"handler_timeout={self._timeout_s:g} delivers it again",
        )


def _holds_up_its_queue(received: Received) -> bool:
    queue = received.process_queue
    return received.offset == queue.committable and received.assignment.waits_for_oldest(queue)
