"""Runs the same work for all who want it at the same time."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class SharedRuns(Generic[T]):
    """One run at a time; all callers until a run begins share it."""

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        self._work = work
        self._running: asyncio.Task[T] | None = None
        self._next: asyncio.Task[T] | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no run is under way, and none will follow."""
        return self._running is None and self._next is None

    async def run(self) -> T:
        """Return the result of a run that begins after this call."""
        if self._next is None:
            self._next = asyncio.create_task(self._run_after(self._running))
        # A cancelled caller must not cancel the run: others may wait for it.
        return await asyncio.shield(self._next)

    async def _run_after(self, running: asyncio.Task[T] | None) -> T:
        if running is not None:
            await asyncio.wait([running])
        self._running, self._next = self._next, None
        try:
            return await self._work()
        finally:
            self._running = None
