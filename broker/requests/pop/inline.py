"""Runs a coroutine without a task, until it has to wait for more than a callback."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from types import coroutine
from typing import Any


@coroutine
def _suspend() -> Generator[None, None, None]:
    yield


class Inline:
    """One coroutine. It must await `needs_task` before anything that suspends, except `pause`.

    Attributes:
        has_task: whether it has asked for a task.
    """

    __slots__ = ("_resumed", "_start_task", "_work", "has_task")

    def __init__(self, start_task: Callable[[Awaitable[None]], None]) -> None:
        """`start_task` must await its argument in a task."""
        self._start_task = start_task
        self._work: Coroutine[Any, Any, None] | None = None
        self._resumed: asyncio.Future[None] | None = None
        self.has_task = False

    def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine up to its end, a `pause`, or `needs_task`."""
        try:
            awaited = work.send(None)
        except StopIteration:
            return
        assert awaited is None, "a coroutine without a task awaits a future"
        if self.has_task:
            self._start_task(_Started(work))
        else:
            self._work = work

    async def needs_task(self) -> None:
        """Continue in a task; others may run in between."""
        if not self.has_task:
            self.has_task = True
            await _suspend()

    async def pause(self) -> None:
        """Wait for `resume`."""
        if self.has_task:
            self._resumed = asyncio.get_running_loop().create_future()
            await self._resumed
        else:
            await _suspend()

    def resume(self) -> None:
        """End a `pause`, if there is one. Without a task the coroutine continues in this call."""
        if (work := self._work) is not None:
            self._work = None
            self.run(work)
        elif self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)


class _Started:
    """Lets a task await a coroutine that has begun; `await` itself refuses that."""

    def __init__(self, work: Coroutine[Any, Any, None]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, Any, None]:
        return self._work.__await__()
