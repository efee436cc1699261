"""Event loops in the threads of gevent and eventlet, which share one thread of the system."""

import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Callable

_Ready = list[tuple[selectors.SelectorKey, int]]


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a loop for a thread of its own, also if gevent or eventlet has patched `threading`.

    Their threads take turns whenever one waits. asyncio allows one running loop for each thread of
    the system, so a loop counts as running only while it does not wait for its sockets.
    """
    if threading.get_ident.__module__ == "_thread":
        return asyncio.new_event_loop()

    class Selector(selectors.DefaultSelector):
        def select(self, timeout: float | None = None) -> _Ready:
            return _wait(super().select, timeout, pid)

    pid = os.getpid()
    return asyncio.SelectorEventLoop(Selector())


def _wait(select: Callable[[float | None], _Ready], timeout: float | None, pid: int) -> _Ready:
    loop, hooks = asyncio._get_running_loop(), sys.get_asyncgen_hooks()
    asyncio._set_running_loop(None)
    sys.set_asyncgen_hooks(None, None)
    try:
        return select(timeout)
    finally:
        while os.getpid() != pid:  # a fork has the thread too, but the sockets are the parent's
            threading.Event().wait()
        asyncio._set_running_loop(loop)
        sys.set_asyncgen_hooks(*hooks)
