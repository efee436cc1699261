"""Threads of a simulated process: greenlets that switch at each disk call."""

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import CancelledError, Executor, Future
from typing import TYPE_CHECKING, Any

from greenlet import GreenletExit, getcurrent, greenlet

from ledgermq.dledger.worker import OnEnd, Worker

from .process_disk import Killed

if TYPE_CHECKING:
    from .process import Process


# Time until a thread starts a job: minimum and random addition.
_START_US = 10
_START_SPREAD_US = 90


class Job[T](Future[T]):
    """One call in a thread, and the future of its result.

    Everything else continues during its disk calls. If the result is requested earlier, the job
    runs to its end at once, as a real loop would block.
    """

    def __init__(self, executor: SimExecutor, fn: Callable[[], T]) -> None:
        # Skip the constructor of the base class: its locks are for real threads, and slow.
        self._executor = executor
        self._process = executor.process
        self._fn: Callable[[], T] | None = fn
        self._greenlet: Any = None
        # Number of the current slice; a planned slice with an older number is void.
        self._slice = 0
        self._done = False
        self._cancelled = False
        self._value: T | None = None
        self._error: BaseException | None = None
        self._callbacks: list[Callable[[Future[T]], object]] = []

    # --- as a future ----------------------------------------------------------------------------

    def done(self) -> bool:
        """Return whether the job has ended or was cancelled."""
        return self._done

    def running(self) -> bool:
        """Return whether a thread has started the job."""
        return self._greenlet is not None and not self._done

    def cancelled(self) -> bool:
        """Return whether the job was cancelled before its start."""
        return self._cancelled

    def cancel(self) -> bool:
        """Cancel the job; return False if it has started."""
        if self._cancelled:
            return True
        if self._done or self._greenlet is not None:
            return False
        self._cancelled = True
        self._executor.forget(self)
        self._end()
        return True

    def result(self, timeout: float | None = None) -> T:
        """Return the result; run the job to its end now if needed."""
        error = self.exception()
        if error is not None:
            raise error
        return self._value  # type: ignore[return-value]

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Return the exception or None; run the job to its end now if needed."""
        if not self._done:
            self._executor.finish(self)
        if self._cancelled:
            raise CancelledError
        return self._error

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        """Call `fn` in the thread when the job is done, or at once if it is."""
        if self._done:
            fn(self)
        else:
            self._callbacks.append(fn)

    def _get_snapshot(self) -> tuple[bool, bool, T | None, BaseException | None]:
        """Return (done, cancelled, result, error); asyncio of Python 3.15 calls this."""
        return self._done, self._cancelled, self._value, self._error

    # --- as a thread ----------------------------------------------------------------------------

    def plan(self, delay_us: int) -> None:
        """Plan the next slice after a delay."""
        self._slice += 1
        world = self._process.world
        world.push(world.now_us + delay_us, self._due, self._slice)

    def _due(self, number: int) -> None:
        process = self._process
        if number != self._slice or not process.alive:
            return
        if process.paused:
            process.defer(self._due, number)
            return
        delay_us = self.go_on()
        if not self._done and process.alive:
            self.plan(delay_us)

    def go_on(self) -> int:
        """Run the job up to its next disk call; return the duration of that call in us."""
        self._slice += 1
        process = self._process
        if self._greenlet is None:
            self._greenlet = greenlet(self._main)
        outer, process.job = process.job, self
        try:
            delay_us: int = self._greenlet.switch()
        finally:
            process.job = outer
        if self._greenlet.dead and process.alive:
            self._end()
            self._executor.ended(self)
        return delay_us

    def _main(self) -> int:
        fn = self._fn
        try:
            if fn is not None:
                self._value = fn()
        except Killed, GreenletExit:
            pass
        except BaseException as e:  # noqa: BLE001 - as a thread pool does
            self._error = e
        return 0

    def wait(self, delay_us: int) -> None:
        """Let simulated time pass; called inside the job."""
        self._process.main.switch(delay_us)

    def _end(self) -> None:
        self._done = True
        self._fn = None
        callbacks, self._callbacks = self._callbacks, []
        for fn in callbacks:
            fn(self)

    def drop(self) -> None:
        """Unwind the job of a dead process without any effect."""
        self._slice += 1
        self._callbacks.clear()
        if self._greenlet is not None and not self._greenlet.dead:
            self._greenlet.throw(Killed)
        self._greenlet = None
        self._fn = None

    def __repr__(self) -> str:
        return f"Job({self._fn})"


class SimExecutor(Executor):
    """A pool of simulated threads of one process, as `Host.threads` returns it."""

    def __init__(self, process: Process, count: int, name: str) -> None:
        self.process = process
        self.name = name
        self._count = count
        self._queue: deque[Job[Any]] = deque()
        self._active: list[Job[Any]] = []
        self._shut = False
        process.executors.append(self)

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Job[T]:
        """Run a function in a thread as soon as one is free."""
        if self._shut:
            raise RuntimeError("cannot schedule new futures after shutdown")
        job = Job(self, (lambda: fn(*args, **kwargs)) if args or kwargs else fn)
        if not self.process.alive:
            return job
        self._queue.append(job)
        if len(self._active) < self._count:
            self._begin()
        return job

    def _begin(self) -> None:
        job = self._queue.popleft()
        self._active.append(job)
        job.plan(_START_US + int(self.process.world.random() * _START_SPREAD_US))

    def ended(self, job: Job[Any]) -> None:
        """Start the next job in the thread of an ended one."""
        self._active.remove(job)
        if self._queue:
            self._begin()

    def forget(self, job: Job[Any]) -> None:
        """Remove a cancelled job."""
        if job in self._queue:
            self._queue.remove(job)
        else:
            self._active.remove(job)
            if self._queue:
                self._begin()

    def finish(self, job: Job[Any]) -> None:
        """Run a job, and earlier jobs of its thread, to their end now."""
        process = self.process
        if getcurrent() is not process.main:
            raise RuntimeError("a simulated thread waits for another; only the loop can")
        while not job.done():
            if not process.alive:
                raise Killed
            first = job if job in self._active else self._active[0]
            took_us = first.go_on()
            if process.disk.is_slow:
                process.owed_us += took_us

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more jobs; with `wait`, run all jobs to their end now."""
        self._shut = True
        if cancel_futures:
            for job in list(self._queue):
                job.cancel()
        while wait and self.process.alive and (self._active or self._queue):
            self.finish(self._active[0])

    def drop(self) -> None:
        """Drop all jobs of a dead process."""
        jobs = [*self._active, *self._queue]
        self._active.clear()
        self._queue.clear()
        for job in jobs:
            job.drop()


class SimWorker(Worker):
    """A simulated thread, as `Host.worker` returns it."""

    def __init__(self, process: Process, name: str) -> None:
        self._pool = SimExecutor(process, 1, name)
        self._last: Job[None] | None = None

    def run(self, call: Callable[[], None], on_end: OnEnd) -> None:
        """Run a function after the earlier ones."""
        loop = asyncio.get_running_loop()
        self._last = self._pool.submit(call)
        self._last.add_done_callback(
            lambda job: loop.call_soon_threadsafe(on_end, job.exception())  # type: ignore[arg-type]
        )

    def wait(self) -> None:
        """Run all jobs to their end now."""
        if self._last is not None:
            self._last.exception()

    def close(self) -> None:
        """Run all jobs to their end now, and accept no more."""
        self._pool.shutdown()
