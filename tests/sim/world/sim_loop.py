"""An asyncio event loop on simulated time; it works with asyncio's C tasks and futures."""

import asyncio
import contextlib
import contextvars
import inspect
import socket
import weakref
from collections.abc import Callable, Coroutine, Generator
from math import ceil
from typing import TYPE_CHECKING, Any

from ledgermq.base import budget

from .sim_executor import SimExecutor

if TYPE_CHECKING:
    from .process import Process

_Context = contextvars.Context | None

_DEFAULT_THREADS = 8


class Callback(asyncio.TimerHandle):
    """A handle returned by `call_soon` and `call_later`, faster than asyncio's own."""

    __slots__ = ("_clock_changes",)

    def __init__(
        self, callback: Callable[..., Any], args: tuple[Any, ...], context: _Context = None
    ) -> None:
        # asyncio's own constructor copies a context for each handle; here only tasks pass one.
        self._callback = callback
        self._args = args
        self._context = context
        self._cancelled = False
        self._when = 0.0
        self._clock_changes = 0

    def cancel(self) -> None:
        """Cancel the callback."""
        self._cancelled = True
        self._callback = None  # type: ignore[assignment]
        self._args = ()

    def __repr__(self) -> str:
        return f"Callback({self._callback})"


class SimBudget(budget.Budget):
    """Work takes no simulated time, so other tasks run at each pause of a long job."""

    def is_over(self) -> bool:
        return False

    def is_slice_over(self) -> bool:
        return False

    async def pause(self) -> None:
        await asyncio.sleep(0)


class SimLoop(asyncio.AbstractEventLoop):
    """The event loop of a process; calls have no effect after the process was killed."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._machine = process.machine
        self._default_executor: SimExecutor | None = None
        self._tasks_made = 0
        # asyncio's own set contains the tasks of all loops.
        self._tasks: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()
        self._closed = False
        setattr(self, budget.ATTRIBUTE, SimBudget())

    # --- callbacks ------------------------------------------------------------------------------

    def call_soon(
        self, callback: Callable[..., Any], *args: Any, context: _Context = None
    ) -> Callback:
        """Run in the next turn."""
        handle = Callback(callback, args, context)
        process = self._process
        if process.alive:
            process.ready.append(handle)
            if not process._turning:
                process.wake()
        return handle

    call_soon_threadsafe = call_soon

    def call_later(
        self, delay: float, callback: Callable[..., Any], *args: Any, context: _Context = None
    ) -> Callback:
        """Run after `delay` seconds of the machine's clock."""
        return self._at(self._machine.local_us() + ceil(delay * 1e6), callback, args, context)

    def call_at(
        self, when: float, callback: Callable[..., Any], *args: Any, context: _Context = None
    ) -> Callback:
        """Run at `when`, see `time`."""
        return self._at(ceil(when * 1e6), callback, args, context)

    def _at(
        self,
        local_us: int,
        callback: Callable[..., Any],
        args: tuple[Any, ...],
        context: _Context,
    ) -> Callback:
        handle = Callback(callback, args, context)
        handle._when = local_us / 1e6
        if self._process.alive:
            self._plan(handle, local_us)
        return handle

    def _plan(self, handle: Callback, local_us: int) -> None:
        machine, world = self._machine, self._world
        handle._clock_changes = machine.clock_changes
        wait_us = max(local_us - machine.local_us(), 0)
        world.push(world.now_us + machine.world_delay_us(wait_us), self._due, handle)

    def _due(self, handle: Callback) -> None:
        if handle._callback is None or not self._process.alive:
            return
        if handle._clock_changes != self._machine.clock_changes:
            # The rate of the clock has changed, so it may be too early.
            local_us = ceil(handle._when * 1e6)
            if local_us > self._machine.local_us():
                self._plan(handle, local_us)
                return
        self._process.timer(handle)

    def time(self) -> float:
        """Return the machine's monotonic clock in seconds."""
        return self._machine.local_us() / 1e6

    # --- tasks and futures ----------------------------------------------------------------------

    def create_future(self) -> asyncio.Future[Any]:
        """Create a C future."""
        return asyncio.Future(loop=self)

    def create_task[T](
        self,
        coro: Coroutine[Any, Any, T] | Generator[Any, None, T],
        *,
        name: str | None = None,
        context: _Context = None,
    ) -> asyncio.Task[T]:
        """Create a C task with a name that does not depend on other loops."""
        self._tasks_made += 1
        name = name or f"{self._process.name}-task-{self._tasks_made}"
        task = asyncio.Task(coro, loop=self, name=name, context=context)
        self._tasks.add(task)
        return task

    def get_task_factory(self) -> None:
        """Return None: `create_task` creates all tasks."""

    def drop_tasks(self) -> None:
        """End the coroutines of a dead process now, not when they are collected.

        Their `finally` blocks run but have no effect.
        """
        for task in list(self._tasks):
            if task.done():
                continue
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            coroutine = task.get_coro()
            # Also those that it has not awaited yet: they would warn when they are collected.
            held = filter(inspect.iscoroutine, inspect.getcoroutinelocals(coroutine).values())
            for each in [coroutine, *held]:
                # `close` fails if the coroutine is running at present or raises an error.
                with contextlib.suppress(BaseException):
                    each.close()

    # --- threads --------------------------------------------------------------------------------

    def run_in_executor[T](  # type: ignore[override]
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run a function in a simulated thread; reject executors with real threads."""
        if executor is None:
            if self._default_executor is None:
                self._default_executor = SimExecutor(self._process, _DEFAULT_THREADS, "default")
            executor = self._default_executor
        if not isinstance(executor, SimExecutor):
            raise TypeError(f"{executor!r} has real threads; take one from Host.threads")
        future: asyncio.Future[T] = self.create_future()
        job = executor.submit(func, *args)

        def settle() -> None:
            if future.cancelled():
                return
            error = job.exception()
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(job.result())

        job.add_done_callback(lambda _: self.call_soon(settle))
        return future

    def set_default_executor(self, executor: Any) -> None:
        """Set the executor for `asyncio.to_thread`."""
        self._default_executor = executor

    async def shutdown_default_executor(self) -> None:
        """Run the jobs of the default executor to their end."""
        if self._default_executor is not None:
            self._default_executor.shutdown(wait=True)

    # --- sockets --------------------------------------------------------------------------------

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], Any], host: str, port: int, **_: Any
    ) -> tuple[Any, Any]:
        """Open a connection over the simulated network."""
        return await self._world.net.dial(self._process, protocol_factory, host, port)

    async def create_server(  # type: ignore[override]
        self, protocol_factory: Callable[[], Any], host: str | None, port: int, **_: Any
    ) -> Any:
        """Listen on the simulated network; port 0 takes a free one."""
        return self._world.net.listen(self._process, protocol_factory, host, port)

    def remove_reader(self, fd: Any) -> bool:
        """Do nothing: what a closing server still accepts is closed by the caller."""
        return False

    async def getaddrinfo(  # type: ignore[override]
        self, host: str | None, port: int, **_: Any
    ) -> list[tuple[Any, ...]]:
        """Return the address of a machine; raise `socket.gaierror` if there is none."""
        found = self._world.net.resolve(self._process, host)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (found.host, port))]

    # --- the rest of a loop ---------------------------------------------------------------------

    def get_debug(self) -> bool:
        """Return False: there is no debug mode."""
        return False

    def is_running(self) -> bool:
        """Return whether the process is alive."""
        return self._process.alive

    def is_closed(self) -> bool:
        """Return whether `close` was called."""
        return self._closed

    def close(self) -> None:
        """Mark the loop as closed."""
        self._closed = True

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """End the run with an unhandled exception."""
        if not self._process.alive:
            return
        error = context.get("exception")
        message = context.get("message", "")
        if not isinstance(error, BaseException):
            error = RuntimeError(message)
        error.add_note(f"in {self._process.name}, at {self._world.now_us} us: {message}")
        self._world.fail(error)

    default_exception_handler = call_exception_handler

    def __repr__(self) -> str:
        return f"SimLoop({self._process.name})"
