"""Background tasks: start, keep, cancel and wait for them."""

import asyncio
from collections.abc import Awaitable, Coroutine, Iterator
from typing import TYPE_CHECKING, Any


def start_task[T](work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
    """Start a task whose first step runs in a later loop iteration.

    Our callers rely on that order, so the program's task factory is not used: it may start tasks
    eagerly, and need not accept `eager_start=False`.
    """
    loop = asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(work, name=name)  # a loop may have its own kind of tasks
    return asyncio.Task(work, loop=loop, name=name)


def _as_future[T](work: Awaitable[T]) -> asyncio.Future[T]:
    if asyncio.isfuture(work):
        return work
    return start_task(work if asyncio.iscoroutine(work) else _awaited(work))


async def _awaited[T](work: Awaitable[T]) -> T:
    return await work


if TYPE_CHECKING:
    gather = asyncio.gather  # for the types of its results
else:

    def gather(*works: Awaitable[Any], return_exceptions: bool = False) -> asyncio.Future[Any]:
        """Do what `asyncio.gather` does, but start the tasks with `start_task`."""
        return asyncio.gather(*map(_as_future, works), return_exceptions=return_exceptions)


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
        task = start_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task


async def cancel_all(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel tasks and wait until they have ended, with any error."""
    running = [task for task in tasks if task is not None]
    for task in running:
        task.cancel()
    await gather(*running, return_exceptions=True)


def shielded[T](work: Awaitable[T]) -> asyncio.Future[T]:
    """Return a future with the outcome of `work`; its cancellation does not cancel the work.

    `asyncio.shield` would then log each failure of the work, also one that its owner handles.
    """
    inner = _as_future(work)
    if inner.done():
        return inner
    outer: asyncio.Future[T] = inner.get_loop().create_future()

    def pass_on(_: object) -> None:
        error = None if inner.cancelled() else inner.exception()
        if inner.cancelled() or outer.done():
            outer.cancel()
        elif error is None:
            outer.set_result(inner.result())
        else:
            outer.set_exception(error)

    inner.add_done_callback(pass_on)
    outer.add_done_callback(lambda _: inner.remove_done_callback(pass_on))
    return outer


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
