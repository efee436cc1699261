"""Runs a coroutine without a task, until it has to wait for more than a callback."""

import asyncio
from collections.abc import Awaitable, Coroutine, Generator
from types import coroutine
from typing import Any, Protocol

from msgspec import Struct


@coroutine
def _suspend() -> Generator[None]:
    yield


class Owner(Protocol):
    """What an `Inline` coroutine works for."""

    def start_task(self, work: Awaitable[None]) -> None:
        """Await the rest of the coroutine in a task, and report its error."""

    def fail(self, error: Exception) -> None:
        """Report an error that the coroutine has raised without a task."""


class Inline(Struct, eq=False):
    """One coroutine. It must await `needs_task` before anything that suspends, except `pause`.

    Attributes:
        has_task: whether it has asked for a task.
    """

    _owner: Owner
    has_task: bool = False
    _work: Coroutine[Any, Any, None] | None = None
    _resumed: asyncio.Future[None] | None = None

    def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine up to its end, a `pause`, or `needs_task`."""
        try:
            awaited = work.send(None)
        except StopIteration:
            return
        except Exception as e:  # noqa: BLE001 - it must not disturb the work that has resumed it
            self._owner.fail(e)
            return
        assert awaited is None, "a coroutine without a task awaits a future"
        if self.has_task:
            self._owner.start_task(_Started(work))
        else:
            self._work = work

    async def needs_task(self) -> None:
        """Continue in a task; others may run in between."""
        if not self.has_task:
            self.has_task = True
            await _suspend()

    def pause(self) -> Awaitable[None]:
        """Wait for `resume`."""
        if not self.has_task:
            return _suspend()
        self._resumed = asyncio.get_running_loop().create_future()
        return self._resumed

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

    def __await__(self) -> Generator[Any, Any]:
        return self._work.__await__()
