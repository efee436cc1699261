"""Finds messages that stay with the application for too long, and lets their queues go on."""

import asyncio
from collections import defaultdict
from itertools import islice
from time import monotonic
from typing import Any, NamedTuple

from ledgermq.base.logger import get_logger
from ledgermq.client.consumer.running_info import reported_ms, stack_of
from ledgermq.remoting.bodies.consumer import MAX_HANDLERS, HandlerInfo

from .ready_queue import Delivery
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
        entry: its entry of `Inbox.in_progress`; each call of a handler has a new one.
        since_s: when it was seen first.
        held_up_since_s: since when its queue waits for it; otherwise the time of the last check.
    """

    entry: tuple[Delivery, object]
    since_s: float
    held_up_since_s: float


class HandlerWatch:
    """Ends handlers at their timeout, and warns before.

    Args:
        work: has the messages in progress, and ends their handlers.
        timeout_s: what a message may take; None: any time, if its queue goes on meanwhile.
    """

    def __init__(self, work: Work[Any], timeout_s: float | None) -> None:
        self._in_progress = work.inbox.in_progress
        self._work = work
        self._timeout_s = timeout_s
        # By id() of a message. Sampled, because a timer for each message would cost more than many
        # handlers.
        self._seen: dict[int, _Seen] = {}
        work.inbox.handlers = self._handlers

    def _handlers(self, with_stacks: bool) -> list[HandlerInfo]:
        """Describe the oldest messages in progress, and the oldest that wait for their delay."""
        work, now_s = self._work, monotonic()
        calls = defaultdict(list)
        for key, entry in self._in_progress.copy().items():
            calls[entry[1] if entry[1] in work.on_expiry else key].append(entry)
        found = []
        for entries in islice(calls.values(), MAX_HANDLERS):
            seen = self._seen.get(id(entries[0][0].message))
            since_s = seen.since_s if seen and seen.entry is entries[0] else now_s
            found += work.report_batch(
                [received for received, _ in entries],
                running_ms=int((now_s - since_s) * 1000),
                timeout_ms=reported_ms(self._timeout_s),
                stack=stack_of(entries[0][1]) if with_stacks else None,
            )
        found += islice(work.report_waiting(), MAX_HANDLERS)
        return found + [info for report in work.batch_reports for info in report()]

    async def run(self) -> None:
        """Check all messages in progress periodically, until cancelled."""
        tick_s = _TICK_S if self._timeout_s is None else min(_TICK_S, self._timeout_s / 4)
        now_s = monotonic()
        while True:
            await asyncio.sleep(tick_s)
            last_s, now_s = now_s, monotonic()
            before, self._seen = self._seen, {}
            warned: set[object] = set()
            for key, entry in self._in_progress.copy().items():
                if self._in_progress.get(key) is not entry:
                    continue  # it has finished while another message was being sent back
                (received, owner), seen = entry, before.get(key)
                if seen is None or seen.entry is not entry:
                    seen = _Seen(entry, now_s, now_s)
                if not self._work.holds_up_its_queue(received):
                    seen = seen._replace(held_up_since_s=now_s)
                self._seen[key] = seen
                if last_s - seen.since_s < SLOW_S <= now_s - seen.since_s and owner not in warned:
                    warned.add(owner)
                    self._warn(received)
                if (error := self._error(seen, now_s)) is not None:
                    await self._work.expire(received, owner, error)
            await self._work.free_queues()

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

    def _warn(self, received: Delivery) -> None:
        log.warning(
            "%s is not done after %g s; %s (%s)",
            self._work.describe(received),
            SLOW_S,
            self._work.cost_of_delay(received),
            "handler_timeout= limits the time"
            if self._timeout_s is None
            else f"handler_timeout={self._timeout_s:g}",
        )
