"""One thread for the fsyncs of a log.

With `SYNC_FLUSH` a lone message needs an fsync on every node. The futures and locks of a
`ThreadPoolExecutor` cost more CPU time than that fsync.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from threading import Event, Thread

# Receives the error of a call, or None on success.
OnEnd = Callable[[Exception | None], None]


class Worker:
    """Runs calls one after the other. The thread starts with the first one."""

    def __init__(self, name: str) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = Thread(target=self._work, name=name, daemon=True)
        self._loop: asyncio.AbstractEventLoop | None = None

    def run(self, call: Callable[[], None], on_end: OnEnd) -> None:
        """Run `call` in the thread, after the queued calls; then `on_end` on the event loop."""
        if self._loop is None:
            self._thread.start()  # if it fails, the next call tries again
            self._loop = asyncio.get_running_loop()
        self._jobs.put(partial(_run, self._loop, call, on_end))

    def wait(self) -> None:
        """Block until the queued calls have ended."""
        if self._thread.is_alive():
            ended = Event()
            self._jobs.put(ended.set)
            ended.wait()

    def close(self) -> None:
        """Block until the queued calls have ended, and end the thread."""
        if self._thread.is_alive():
            self._jobs.put(None)
            self._thread.join()

    def _work(self) -> None:
        for job in iter(self._jobs.get, None):
            job()


def _run(loop: asyncio.AbstractEventLoop, call: Callable[[], None], on_end: OnEnd) -> None:
    error = None
    try:
        call()
    except Exception as e:  # noqa: BLE001 - `on_end` handles it
        error = e
    with suppress(RuntimeError):  # the event loop is closed
        loop.call_soon_threadsafe(on_end, error)
