"""Runs the handlers of `Consumer` and `SimpleConsumer`, and shuts both down.

An `Inbox` has the messages. The workers of a `Run` take them and call the handler, `Work` settles
them, and `HandlerWatch` times them. Only the inbox and the settlement depend on whether the
consumer pulls or pops.
"""

import asyncio
from typing import Any

from ledgermq.base.tasks import shielded, start_task
from ledgermq.client.consumer.handler import Handler

from .handler_tasks import HandlerTasks, Run
from .handler_watch import HandlerWatch
from .work import Work


class Runner:
    """The calls of `run` of one consumer.

    Args:
        timeout_s: how long `close` waits for cancelled handlers to clean up.
        drain_timeout_s, handler_timeout_s: see `Consumer`.
    """

    def __init__(
        self,
        work: Work[Any],
        timeout_s: float,
        drain_timeout_s: float,
        handler_timeout_s: float | None,
    ) -> None:
        self.work = work
        self.runs: set[Run] = set()
        self._timeout_s = timeout_s
        self._drain_timeout_s = drain_timeout_s
        self._watch = HandlerWatch(work, handler_timeout_s)
        self._watching: asyncio.Task[None] | None = None
        self._lingering: asyncio.Task[None] | None = None
        self._closing = asyncio.Lock()

    @property
    def is_lingering(self) -> bool:
        """Whether `close` has left the connections open for a handler that keeps its message."""
        return self._lingering is not None and not self.work.inbox.instance.transport.closed

    def watch(self) -> None:
        """Start timing the messages in progress; a second call does nothing."""
        spawn = self.work.inbox.instance.spawn
        self._watching = self._watching or spawn("watch over handlers", self._watch.run())

    async def run(self, handler: Handler, concurrency: int) -> None:
        """Call `handler` in tasks, until this task is cancelled or the consumer is closed."""
        self.work.inbox.instance.check()
        await self.wait_for(HandlerTasks(self.work, handler, concurrency))
        if self._lingering is not None:
            await shielded(self._lingering)

    async def wait_for(self, run: Run) -> None:
        """Wait until the consumer is closed or a worker has failed."""
        self.watch()
        self.runs.add(run)
        try:
            await run.finish(self._drain_timeout_s)
        finally:
            self.runs.discard(run)

    async def close(self) -> None:
        """Let the messages in progress finish, cancel the remaining handlers, and close.

        If a handler must keep its message, the connections close when it ends, and its `run` waits
        for that. The caller does not wait, because the handler may be waiting for the caller.
        """
        work = self.work
        work.inbox.instance.check_loop()
        work.inbox.stop_delivery()
        work.closers.add(asyncio.current_task())
        try:
            await work.drain(self._drain_timeout_s)
            for run in self.runs:
                run.cancel()
            await work.inbox.wait_while(work.has_interrupted_handlers, self._timeout_s)
            await work.flush()
        finally:
            if not work.has_kept_messages():
                await self._disconnect()
            elif self._lingering is None:
                self._lingering = start_task(self._linger())

    async def _linger(self) -> None:
        await self.work.inbox.wait_while(self.work.has_kept_messages, self.work.max_keep_s)
        await self._disconnect()

    async def _disconnect(self) -> None:
        async with self._closing:
            await self.work.close()
