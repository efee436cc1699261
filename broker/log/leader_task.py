"""The base class of work that runs only on the ready leader, or on a master."""

import asyncio
from abc import ABC, abstractmethod

from ledgermq.base.tasks import gather, start_task


class LeaderTask(ABC):
    """Runs `_run` while this node accepts messages."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []

    def lead(self, ready: bool) -> None:
        """Start when this node accepts messages, and stop when it no longer does."""
        for task in self._tasks:
            task.cancel()
        self._tasks.clear()
        if ready:
            self._tasks.append(start_task(self._run()))

    async def close(self) -> None:
        """Stop."""
        tasks = self._tasks.copy()
        self.lead(ready=False)
        await gather(*tasks, return_exceptions=True)

    @abstractmethod
    async def _run(self) -> None:
        """Work until the task is cancelled."""
