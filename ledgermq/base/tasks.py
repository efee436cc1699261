"""Background tasks: keep, cancel and wait for them."""

import asyncio
from collections.abc import Awaitable, Coroutine, Iterator
from typing import Any


class Tasks:
    """The unfinished tasks of one owner; the event loop itself keeps only weak references."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], None] = {}

    def __iter__(self) -> Iterator[asyncio.Task[Any]]:
        return iter(list(self._tasks))

    def __len__(self) -> int:
        return len(self._tasks)

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine in the background."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task


async def cancel_all(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel tasks and wait until they have ended, with any error."""
    running = [task for task in tasks if task is not None]
    for task in running:
        task.cancel()
    await asyncio.gather(*running, return_exceptions=True)


async def wait_up_to(timeout_s: float | None, work: Awaitable[object]) -> None:
    """Wait for `work`, and cancel it after the timeout."""
    try:
        async with asyncio.timeout(timeout_s):
            await work
    except TimeoutError:
        pass


def current_task_cancelled() -> bool:
    """Return True if the running task itself was cancelled, by `cancel` or an enclosing timeout.

    Return False if a CancelledError was raised by another task that it awaited, and if no event
    loop runs.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return False
    return task is not None and task.cancelling() > 0
