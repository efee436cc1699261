"""Coalesces concurrent requests for the same work into one execution."""

import asyncio
from collections.abc import Awaitable, Callable

from .tasks import shielded, start_task


class SingleFlight[T]:
    """Runs the work once at a time; callers that arrive before a run starts share its result."""

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        self._work = work
        self._running: asyncio.Task[T] | None = None
        self._next: asyncio.Task[T] | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no run is active or scheduled."""
        return self._running is None and self._next is None

    async def run(self) -> T:
        """Return the result of a run that starts after this call."""
        if self._next is None:
            self._next = start_task(self._run_after(self._running))
        # A cancelled caller must not cancel the run: others may wait for it.
        return await shielded(self._next)

    async def _run_after(self, running: asyncio.Task[T] | None) -> T:
        if running is not None:
            await asyncio.wait([running])
        self._running, self._next = self._next, None
        try:
            return await self._work()
        finally:
            self._running = None
