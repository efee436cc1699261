"""The time of one iteration of the event loop, which requests and long jobs share.

Each event loop has one `Budget`. A long job calls `await budget.pause()` after each item, so it
needs no size for its slices.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum, auto
from time import perf_counter

from .clock import mono_ms

# The time for work in one loop iteration, plus up to a quarter. Further work waits for the next.
_ITERATION_MS = 4
# Long jobs get a slice of each iteration: this share of the time that other work has taken since
# their last slice. Requests pile up meanwhile: at a load of 80 %, they wait five times its length.
_JOB_SHARE = 1 / 6
# The limits of a slice, as shares of `_ITERATION_MS`.
_MIN_SLICE, _MAX_SLICE = 1 / 16, 1 / 2
# A backlog that lasts this long gets more time in each iteration, up to `_CATCH_UP_MS`.
_BEHIND_MS = 1000
_CATCH_UP_MS = 16
# After `prefer_clients`, jobs give way for at most so long, until no request has waited lately.
_PREFERRED_MS = 3000
_LATELY_MS = 100
_POLL_S = 0.025
# The attribute of an event loop that has its budget; a table by loop would keep closed loops alive.
ATTRIBUTE = "ledgermq_budget"


class Lane(IntEnum):
    """A queue of deferred work. The lanes take turns, so a long one does not delay the others."""

    # Sends: a new leader may have the requests of thousands of consumers to serve.
    SENDS = auto()
    # The only request of a client, which probably waits for the response.
    SINGLE = auto()
    BACKLOG = auto()


class Budget:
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
        # When deferred work last ran, and until when jobs give way to it.
        self._deferred_ms = self._preferred_until_ms = 0
        # When the jobs' slice of this iteration ends, and when the last one was found used up.
        self._slice_end_s: float | None = None
        self._used_up_s: float | None = None
        # The number of jobs in `pause`, and whether one has used up the slice.
        self._paused = 0
        self._is_spent = False

    def is_over(self) -> bool:
        """Whether this iteration's time for requests is used up, so that others must run first."""
        now_ms = mono_ms()
        if self._begin_ms is None:
            if now_ms - self._timed_ms < _ITERATION_MS // 4:
                return False
            self._begin_ms = now_ms
            asyncio.get_running_loop().call_soon(self._end)
        return now_ms - self._begin_ms >= _ITERATION_MS

    def _end(self) -> None:
        if self._begin_ms is not None:
            self._timed_ms = self._begin_ms
        self._begin_ms = None

    def is_slice_over(self) -> bool:
        """Whether long jobs must wait for the next iteration."""
        is_over = self._open_slice() <= (now_s := perf_counter())
        if is_over:
            self._used_up_s = self._used_up_s or now_s
        return is_over

    def _open_slice(self) -> float:
        """Begin the jobs' slice of this iteration, unless it has begun; return its end."""
        if self._slice_end_s is None:
            now_s, whole_s = perf_counter(), _ITERATION_MS / 1000
            share_s = (now_s - (self._used_up_s or now_s)) * _JOB_SHARE
            # The clients of a new leader wait for its recovery, and its other jobs `give_way`.
            least = _MAX_SLICE if mono_ms() < self._preferred_until_ms else _MIN_SLICE
            self._slice_end_s = now_s + min(max(share_s, whole_s * least), whole_s * _MAX_SLICE)
            self._used_up_s = None
            asyncio.get_running_loop().call_soon(self._end_slice)
        return self._slice_end_s

    def _end_slice(self) -> None:
        self._slice_end_s, self._is_spent = None, False

    async def pause(self) -> None:
        """For a long job: let other tasks run if the jobs' slice of this iteration is used up.

        Paused jobs resume in the order of their pauses, and the first one would get all the time.
        So the job that has used it up skips one iteration for each of the others.
        """
        if not self.is_slice_over():
            return
        skipped = 0 if self._is_spent else self._paused
        self._is_spent = True
        self._paused += 1
        try:
            await asyncio.sleep(0)
            while skipped and self._paused > 1:
                skipped -= 1
                await asyncio.sleep(0)
        finally:
            self._paused -= 1
        self._open_slice()  # the next item counts too

    def prefer_clients(self) -> None:
        """Let jobs `give_way` for some seconds, because many clients are about to arrive."""
        self._preferred_until_ms = mono_ms() + _PREFERRED_MS

    async def give_way(self, is_urgent: Callable[[], bool] = bool) -> None:
        """For a job that can wait: `pause`, and after `prefer_clients` wait while requests do."""
        await self.pause()
        while mono_ms() < min(self._preferred_until_ms, self._deferred_ms + _LATELY_MS):
            if is_urgent():
                return
            await asyncio.sleep(_POLL_S)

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
        self._deferred_ms = end_ms = now_ms = mono_ms()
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


def current() -> Budget:
    """Return the budget of the running event loop."""
    loop = asyncio.get_running_loop()
    found: Budget | None = getattr(loop, ATTRIBUTE, None)
    if found is None:
        setattr(loop, ATTRIBUTE, found := Budget())
    return found


async def pause() -> None:
    """Call `Budget.pause` of the running event loop."""
    await current().pause()


async def gather[T](items: Iterable[T]) -> list[T]:
    """List items that take time to make, with a `pause` after each."""
    made, budget = [], current()
    for item in items:
        made.append(item)
        await budget.pause()
    return made


async def join(parts: Iterable[bytes]) -> bytes:
    """`gather` parts, and join them."""
    return b"".join(await gather(parts))


def sweep[T](items: Sequence[T], visit: Callable[[T], object], at: int = 0) -> None:
    """A long job without a task: visit some items now, and the others in later iterations."""
    try:
        while at < len(items):
            at += 1
            visit(items[at - 1])
            if at < len(items) and current().is_slice_over():
                break
    finally:
        if at < len(items):
            asyncio.get_running_loop().call_soon(sweep, items, visit, at)
