"""Keeps a backlog of requests, responses or messages from blocking the event loop."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from enum import IntEnum, auto
from typing import TypeVar

from .clock import mono_ms

T = TypeVar("T")

_ITERATION_MS = 4
# A backlog that lasts this long gets more time in each iteration, up to `_CATCH_UP_MS`.
_BEHIND_MS = 1000
_CATCH_UP_MS = 16
# Maximum number of changes that start, or of items that a sweep visits, in one loop iteration.
_AT_ONCE = 100


async def do_all(change: Callable[[T], Awaitable[object]], items: Sequence[T]) -> None:
    """Make a change for each item, many at a time, but not thousands in one loop iteration."""
    for at in range(0, len(items), _AT_ONCE):
        await asyncio.gather(*map(change, items[at : at + _AT_ONCE]))


def sweep(items: Sequence[T], visit: Callable[[T], None], at: int = 0) -> None:
    """Visit some items now, and the others in the next loop iterations; they may end meanwhile."""
    if at + _AT_ONCE < len(items):
        asyncio.get_running_loop().call_soon(sweep, items, visit, at + _AT_ONCE)
    for item in items[at : at + _AT_ONCE]:
        visit(item)


class Lane(IntEnum):
    """A queue of deferred work. The lanes take turns, so a long one does not delay the others."""

    # Sends: a new leader may have the requests of thousands of consumers to serve.
    SENDS = auto()
    # The only request of a client, which probably waits for the response.
    SINGLE = auto()
    BACKLOG = auto()


class IterationLimit:
    """Limits the time spent on a backlog in one iteration of the event loop.

    Deferred work gets as much time in each iteration as new work. A saturated server also has
    work without a limit, so a lasting backlog gets as much time as all other work together.
    """

    def __init__(self) -> None:
        self._begin_ms: int | None = None
        # Start of the last timed iteration. Timing costs a callback at the iteration's end, so it
        # then pauses for a quarter of the limit; a long iteration may last that much longer.
        self._timed_ms = 0
        self._deferred = {lane: deque[Callable[[], None]]() for lane in Lane}
        self._is_planned = False
        # While deferred work is left over: when it began to run, and when it last paused.
        self._backlog_ms: tuple[int, int] | None = None
        # Held while a long response is built: an iteration has time for one part of one response.
        self._building = asyncio.Lock()

    def is_over(self, share: float = 1) -> bool:
        """Whether a share of this iteration's time is used up, so that others must run first."""
        now_ms = mono_ms()
        if self._begin_ms is None:
            if now_ms - self._timed_ms < _ITERATION_MS // 4:
                return False
            self._begin_ms = now_ms
            asyncio.get_running_loop().call_soon(self._end)
        return now_ms - self._begin_ms >= _ITERATION_MS * share

    def _end(self) -> None:
        if self._begin_ms is not None:
            self._timed_ms = self._begin_ms
        self._begin_ms = None

    async def pause(self) -> None:
        """For a long job: let other tasks run if half of this iteration's time is used up."""
        if self.is_over(0.5):
            await asyncio.sleep(0)

    async def gather(self, items: Iterable[T]) -> list[T]:
        """List items that take time to make; others are served between two of them."""
        async with self._building:
            made: list[T] = []
            for item in items:
                made.append(item)
                await self.pause()
        return made

    async def join(self, parts: Iterable[bytes]) -> bytes:
        """`gather` parts, and join them."""
        return b"".join(await self.gather(parts))

    def put_off(self, work: Callable[[], None], lane: Lane = Lane.BACKLOG) -> None:
        """Run `work`, which should be short, in a later loop iteration."""
        self._deferred[lane].append(work)
        self._plan()

    def _plan(self) -> None:
        if not self._is_planned and any(self._deferred.values()):
            self._is_planned = True
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        self._is_planned = False
        self._begin_ms = None
        end_ms = now_ms = mono_ms()
        since_ms, paused_ms = self._backlog_ms or (now_ms, now_ms)
        if now_ms - since_ms >= _BEHIND_MS:
            end_ms += min(now_ms - paused_ms, _CATCH_UP_MS)
        while lanes := [lane for lane in self._deferred.values() if lane]:
            for lane in lanes:
                lane.popleft()()
            if self.is_over() and mono_ms() >= end_ms:
                break
        self._backlog_ms = (since_ms, mono_ms()) if any(self._deferred.values()) else None
        self._begin_ms = None
        self._plan()
