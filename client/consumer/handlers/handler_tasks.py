"""The tasks that call the handler of a consumer's `run`."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from ledgermq.base.tasks import gather, start_task
from ledgermq.client.consumer.batch_handler import BatchHandler
from ledgermq.client.consumer.handler import Handler
from ledgermq.client.errors import ClientClosed

from .batches import Batches
from .work import Work


class Run(Protocol):
    """The workers of one `run`: tasks, or the threads of a blocking consumer."""

    @property
    def handler(self) -> Handler:
        """Processes a message that an operator has chosen."""

    async def finish(self, drain_timeout_s: float, /) -> None:
        """Wait until the consumer is closed or a worker has failed."""

    def cancel(self) -> None:
        """Stop waiting for handlers: the consumer's `drain_timeout` is over."""


class HandlerTasks:
    """`concurrency` tasks; each calls the handler for one message or batch at a time."""

    def __init__(self, work: Work[Any], handler: Handler, concurrency: int) -> None:
        self._messages = work
        self.handler = handler
        self._batches = Batches(work, handler) if isinstance(handler, BatchHandler) else None
        self._stopping = False
        self._idle: set[asyncio.Task[None]] = set()
        self._workers = {start_task(self._work()) for _ in range(concurrency)}
        work.workers.update(self._workers)

    async def finish(self, drain_timeout_s: float) -> None:
        """Wait for the workers; if this task is cancelled, let them finish their messages."""
        try:
            with (self._batches or self._messages.inbox).demand(len(self._workers)):
                await asyncio.wait(self._workers, return_when=asyncio.FIRST_EXCEPTION)
        except asyncio.CancelledError:
            self._stopping = True
            for worker in self._idle:
                worker.cancel()
            await asyncio.wait(self._workers, timeout=drain_timeout_s)
            raise
        finally:
            self.cancel()
            outcomes = await gather(*self._workers, return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, Exception):
                raise outcome

    def cancel(self) -> None:
        """Cancel the handlers that still run, except one that calls this."""
        self._stopping = True
        for worker in self._workers - {asyncio.current_task()}:
            self._messages.interrupted.add(worker)
            worker.cancel()

    async def _work(self) -> None:
        worker = asyncio.current_task()
        assert worker is not None
        work, batches = self._messages, self._batches
        while not self._stopping:
            if batches is not None:
                if (messages := await self._wait(worker, batches.take)) is None:
                    return
                await batches.handle(worker, messages)
            elif received := work.take_now(worker) or await self._wait(worker, work.take):
                await work.handle(received, self.handler)
            else:
                return

    async def _wait[T](
        self, worker: asyncio.Task[None], take: Callable[[object], Awaitable[T]]
    ) -> T | None:
        """Return what an idle worker takes; None: the consumer is closing."""
        self._idle.add(worker)
        try:
            return await take(worker)
        except ClientClosed:
            return None
        finally:
            self._idle.discard(worker)
