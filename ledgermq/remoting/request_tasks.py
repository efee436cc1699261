"""Runs asynchronous handlers of one connection in tasks, and makes replies from their errors."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import asynccontextmanager
from contextvars import ContextVar

from ledgermq.base.errors import PeerError, shortened
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import start_task

from .command import RemotingCommand, response
from .response_codes import ResponseCode

log = get_logger(__name__)

# Maximum tasks of one connection, and how many of them run at once: each may produce a response of
# megabytes.
MAX_TASKS = 4096
# The tasks of one connection that run at a time; the others wait.
MAX_RUNNING = 64
# One-way requests cannot be rejected: with this many tasks, later requests wait. They have their
# own `MAX_RUNNING`, since other tasks may wait for a response that is then not read.
MAX_ONEWAY_TASKS = 1024
# Maximum length of an error's remark, which may quote what the other side sent.
MAX_REMARK_CHARS = 2000

# Sends the response to a request.
Reply = Callable[[RemotingCommand, RemotingCommand], None]
# The tasks of the current request's connection, and the semaphore that the request holds.
_request: ContextVar[tuple[Container[object], asyncio.Semaphore]] = ContextVar("request")


class RequestTasks:
    """The tasks of one connection; `len` is their number.

    Only a running task refers to the connection, so that an idle one is in no reference cycle.

    Attributes:
        remote: address of the other side.
        is_full: the connection must serve no more requests, because of its one-way tasks.
    """

    def __init__(self, writable: asyncio.Event) -> None:
        """No task runs yet; `writable` is set while the other side reads."""
        self.remote = "?"
        self.is_full = False
        self._writable = writable
        self._tasks: set[asyncio.Task[None]] = set()
        self._running = asyncio.Semaphore(MAX_RUNNING)
        self._running_oneways = asyncio.Semaphore(MAX_RUNNING)
        self._oneways = 0

    def __len__(self) -> int:
        return len(self._tasks)

    def start(
        self,
        command: RemotingCommand,
        result: Awaitable[RemotingCommand | None],
        reply: Reply,
        on_change: Callable[[], None],
    ) -> None:
        """Send the reply once `result` has it; refuse the request if there are too many tasks.

        `on_change` is called when the task's start or end has changed `is_full`.
        """
        if not command.is_oneway and len(self._tasks) - self._oneways >= MAX_TASKS:
            if asyncio.iscoroutine(result):
                result.close()
            remark = "[OVERLOAD]system busy, start flow control for a while"
            reply(command, response(ResponseCode.SYSTEM_BUSY, remark))
            return
        task = start_task(self._finish(command, result, reply))
        self._tasks.add(task)
        task.add_done_callback(lambda t: self._finished(t, command, result, on_change))
        if command.is_oneway:
            self._count_oneways(1, on_change)

    def cancel(self) -> None:
        """Cancel all tasks."""
        for task in self._tasks:
            task.cancel()

    def _finished(
        self,
        task: asyncio.Task[None],
        command: RemotingCommand,
        result: Awaitable[object],
        on_change: Callable[[], None],
    ) -> None:
        self._tasks.discard(task)
        if asyncio.iscoroutine(result):
            result.close()  # the task may have been cancelled before it started
        if command.is_oneway:
            self._count_oneways(-1, on_change)

    def _count_oneways(self, change: int, on_change: Callable[[], None]) -> None:
        self._oneways += change
        if self.is_full != (self._oneways >= MAX_ONEWAY_TASKS):
            self.is_full = not self.is_full
            on_change()

    async def _finish(
        self, command: RemotingCommand, result: Awaitable[RemotingCommand | None], reply: Reply
    ) -> None:
        running = self._running_oneways if command.is_oneway else self._running
        _request.set((self._tasks, running))
        async with running:
            try:
                answer = await result
            except Exception as e:  # noqa: BLE001 (one request must not end the connection)
                answer = error_reply(command, self.remote, e)
            if answer is not None:
                reply(command, answer)
            if not command.is_oneway:
                # The next task starts when the other side has read this response.
                await self._writable.wait()


@asynccontextmanager
async def not_running() -> AsyncIterator[None]:
    """A context for a long wait, in which a request's task does not count for `MAX_RUNNING`.

    The caller must bound the number of such waits. In other tasks the context has no effect.
    """
    tasks, running = _request.get(((), None))
    if running is None or asyncio.current_task() not in tasks:  # other tasks inherit the variable
        yield
        return
    running.release()
    try:
        yield
    finally:
        await running.acquire()


def error_reply(command: RemotingCommand, remote: str, error: Exception) -> RemotingCommand:
    """Make the reply to a failed request: a PeerError keeps its code, others give SYSTEM_ERROR."""
    if isinstance(error, PeerError):
        return response(error.code, shortened(error.remark, MAX_REMARK_CHARS))
    log.error("request %d from %s failed", command.code, remote, exc_info=error)
    remark = (
        f"request {command.code} failed because of an internal error, see this node's log;"
        f" retrying the same request will not help ({type(error).__name__}: {error})"
    )
    return response(ResponseCode.SYSTEM_ERROR, shortened(remark, MAX_REMARK_CHARS))
