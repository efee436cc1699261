"""Lets a thread wait for a coroutine that runs in another thread's event loop."""

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, Protocol

from ledgermq.base.tasks import start_task
from ledgermq.client.errors import ClientClosed

# The longest wait of a thread that may be the main one. A signal does not interrupt a wait if it
# arrives just before it, or at another thread; Python then runs its handler only after the wait.
SIGNAL_CHECK_S = 0.5


class Signal(Protocol):
    """What one thread waits for and another one sets, like a `threading.Event`."""

    def set(self) -> None: ...  # noqa: D102
    def wait(self) -> object: ...  # noqa: D102


class OneSignal:
    """A signal for one wait; unlike an event, it has no lock that Ctrl-C could leave held."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        """End the wait; a second call does nothing."""
        try:  # noqa: SIM105 (`suppress` is slower)
            self._lock.release()
        except RuntimeError:
            pass

    def wait(self) -> None:
        """Block until `set`."""
        while not self._lock.acquire(timeout=SIGNAL_CHECK_S):
            pass


class ThreadCall[T]:
    """A task that another thread waits for.

    A `concurrent.futures.Future` does not do: Ctrl-C can interrupt the waiting thread while it
    holds the future's lock, and the event loop then waits for that lock for ever.
    """

    _result: T

    def __init__(self, client_name: str, ended: Signal | None = None) -> None:
        self._client_name = client_name
        self._task: asyncio.Task[T] | None = None
        # At most one; `wait` removes it, because its traceback refers to this object.
        self._errors: list[BaseException] = []
        self._ended = ended or OneSignal()

    def start(self, work: Coroutine[Any, Any, T]) -> None:
        """Create the task; runs in the event loop."""
        self._task = start_task(work)
        self._task.add_done_callback(self._end)

    def cancel(self) -> None:
        """Cancel the task unless it has ended; runs in the event loop."""
        if self._task is not None:
            self._task.cancel()

    def wait(self) -> T:
        """Return the result of the task, or raise its error."""
        self._ended.wait()
        if self._errors:
            raise self._errors.pop()
        return self._result

    def _end(self, task: asyncio.Task[T]) -> None:
        self._task = None
        if task.cancelled():
            problem = f"{self._client_name} was closed by another thread"
            self._errors.append(ClientClosed(problem, "Close it after all calls returned"))
        elif (error := task.exception()) is not None:
            self._errors.append(error)
        else:
            self._result = task.result()
        self._ended.set()
