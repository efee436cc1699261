"""The event loop of a link, in a thread of the operating system even under gevent.

gevent turns threads into greenlets, which stop while a task computes. The loop must keep running:
it acknowledges and renews tasks, which brokers would otherwise redeliver to another worker.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, TypeVar

from ledgermq.client.errors import ClientClosed
from ledgermq.client.sync.green_threads import new_event_loop
from ledgermq.remoting.override import override

_NAME: Final = "ledgermq.celery"
_STOP_S: Final = 10.0

T = TypeVar("T")


def _gevent() -> Any:
    """Return the module gevent if it has patched `threading`, else None."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and monkey.is_module_patched("threading") else None


class _GeventEvent:
    """A `threading.Event` that greenlets wait for, and that another thread may set."""

    def __init__(self, gevent: Any) -> None:
        self._gevent = gevent
        self._is_set = False
        self._watchers: set[Any] = set()
        # A closed watcher must not be signalled.
        self._lock = gevent.monkey.get_original("_thread", "RLock")()

    def set(self) -> None:
        self._is_set = True
        with self._lock:
            for watcher in self._watchers:
                watcher.send()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        woken, watcher = threading.Event(), self._gevent.get_hub().loop.async_()
        watcher.start(woken.set)
        with self._lock:
            self._watchers.add(watcher)
        try:
            return self._is_set or woken.wait(timeout)
        finally:
            with self._lock:
                self._watchers.discard(watcher)
            watcher.close()


def new_event() -> threading.Event | _GeventEvent:
    """Return an event that the loop's thread sets and the program waits for."""
    gevent = _gevent()
    return _GeventEvent(gevent) if gevent else threading.Event()


class _ThreadPerJob(ThreadPoolExecutor):
    """Resolves hostnames for the loop.

    Python joins the threads of a pool at exit. That never returns in a child that was forked
    without Python's hooks, as uWSGI does by default.
    """

    @override
    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except Exception as e:  # noqa: BLE001 (the caller gets it)
                future.set_exception(e)

        future.set_running_or_notify_cancel()
        threading.Thread(target=run, name=_NAME, daemon=True).start()
        return future


class LinkThread:
    """An event loop in a thread; only the process that created it may use it."""

    def __init__(self) -> None:
        self.is_running = True
        # Orders calls and `stop`: a call that reached a stopped loop would wait forever.
        # An RLock, because a signal handler may call too.
        self._lock = threading.RLock()
        self._started, self._stopped = new_event(), new_event()
        self._error: OSError | None = None
        if gevent := _gevent():
            gevent.monkey.get_original("_thread", "start_new_thread")(self._run, ())
        else:
            threading.Thread(target=self._run, name=_NAME, daemon=True).start()
        self._started.wait()
        if self._error:
            raise self._error

    def call(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine and wait for its result; an interruption of the caller cancels it.

        Raises:
            ClientClosed: the loop was stopped.
        """
        done = new_event()
        tasks: list[asyncio.Task[T]] = []

        def start() -> None:
            tasks.append(asyncio.create_task(work()))
            tasks[0].add_done_callback(lambda _: done.set())

        def cancel() -> None:
            tasks[0].cancel()

        if self.soon(start):
            try:
                done.wait()
            except BaseException:
                self.soon(cancel)
                raise
            if not tasks[0].cancelled():
                return tasks[0].result()
        raise ClientClosed(f"{_NAME} is closed", "Open a new connection")

    def soon(self, callback: Callable[[], object]) -> bool:
        """Run a callback in the loop; return False if the loop was stopped."""
        with self._lock:
            if self.is_running:
                self._loop.call_soon_threadsafe(callback)
            return self.is_running

    def stop(self) -> None:
        """Stop the loop and its thread."""
        with self._lock:
            self.soon(self._loop.stop)
            self.is_running = False
        self._stopped.wait(_STOP_S)

    def _run(self) -> None:
        try:
            # Under gevent a socket belongs to the thread that creates it.
            loop = self._loop = new_event_loop()
        except OSError as e:
            self._error = e
            return
        finally:
            self._started.set()
        loop.set_default_executor(_ThreadPerJob())
        try:
            loop.run_forever()
            # Cancel the remaining calls, so that the threads that wait for them return.
            tasks = asyncio.all_tasks(loop)
            for task in tasks:
                task.cancel()
            loop.run_until_complete(asyncio.wait(tasks) if tasks else asyncio.sleep(0))
            loop.run_until_complete(loop.shutdown_asyncgens())
            loop.close()
        finally:
            self._stopped.set()
