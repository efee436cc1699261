"""The event loop of a link, in a thread of the operating system even under gevent.

gevent turns threads into greenlets, which stop while a task computes. The loop must keep running:
it acknowledges and renews tasks, which brokers would otherwise redeliver to another worker.
"""

import sys
import threading
from collections.abc import Callable
from typing import Any, override

from ledgermq.client.connection.thread_call import Signal
from ledgermq.client.sync.loop_thread import LoopThread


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


class LinkThread(LoopThread):
    """Under gevent, greenlets wait for it without blocking their thread."""

    @override
    def _new_signal(self) -> Signal:
        return new_event() if _gevent() else super()._new_signal()

    @override
    def _start_thread(self, run: Callable[[], None]) -> Callable[[float], object]:
        if not (gevent := _gevent()):
            return super()._start_thread(run)
        ended = new_event()

        def run_to_end() -> None:
            try:
                run()
            finally:
                ended.set()

        gevent.monkey.get_original("_thread", "start_new_thread")(run_to_end, ())
        return ended.wait
