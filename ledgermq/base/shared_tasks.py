"""Tasks by key, which concurrent callers share."""

import asyncio
from collections.abc import Coroutine, Hashable
from functools import partial
from typing import Any

from .tasks import start_task


class SharedTasks[K: Hashable, T]:
    """At most one running task for each key; `len` is their number.

    A finished task is never handed out, although its done callback runs one loop iteration later.
    Awaiting it would not yield, so a retry loop around it would block the event loop.
    """

    def __init__(self) -> None:
        self._tasks: dict[K, asyncio.Task[T]] = {}

    def __len__(self) -> int:
        return len(self._tasks)

    def running(self, key: K) -> asyncio.Task[T] | None:
        """Return the unfinished task of `key`, if there is one."""
        task = self._tasks.get(key)
        return None if task is None or task.done() else task

    def start(self, key: K, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start the task of a key that has no running task."""
        task = self._tasks[key] = start_task(work)
        task.add_done_callback(partial(self._remove, key))
        return task

    def cancel(self) -> list[asyncio.Task[T]]:
        """Cancel all tasks and return them."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        return tasks

    def _remove(self, key: K, task: asyncio.Task[T]) -> None:
        if self._tasks.get(key) is task:
            del self._tasks[key]
        if not task.cancelled():
            task.exception()  # marks it as retrieved: all callers may have been cancelled
