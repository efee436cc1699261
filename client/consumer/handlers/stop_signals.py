"""SIGINT and SIGTERM for workers: the first signal requests a stop, the second exits at once."""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Protocol

from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import start_task
from ledgermq.client.errors import WrongLoop

log = get_logger(__name__)

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


class StopRequest:
    """Set by a signal handler, and awaited in an event loop of any thread. It takes no locks."""

    def __init__(self) -> None:
        self.is_set = False
        self._wake: Callable[[], object] = lambda: None

    def set(self) -> None:
        """Wake the waiting task."""
        self.is_set = True
        with suppress(RuntimeError):  # its loop is closed
            self._wake()

    async def wait(self) -> None:
        """Return once the stop is requested; only one task may wait."""
        loop, event = asyncio.get_running_loop(), asyncio.Event()
        self._wake = lambda: loop.call_soon_threadsafe(event.set)
        if not self.is_set:
            await event.wait()


class _Consumer(Protocol):
    group: str

    async def close(self) -> None: ...


async def run_until(
    stop: StopRequest,
    consumer: _Consumer,
    run: Callable[[], Awaitable[None]],
    kind: str = "consumer",
) -> None:
    """Await `run` of a started consumer, which is closed when the stop is requested."""

    async def close_on_request() -> None:
        await stop.wait()
        log.info("%s of %s is stopping; a second signal exits at once", kind, consumer.group)
        await consumer.close()

    closing = start_task(close_on_request())
    try:
        await run()
    finally:
        if stop.is_set:
            await closing
        closing.cancel()


# Several consumers may serve in one process, but each signal has only one handler.
_requests: list[StopRequest] = []
_previous_handlers: dict[int, Any] = {}


@contextmanager
def stop_on_signal() -> Iterator[StopRequest]:
    """Handle the signals within the block; the last block to end restores the previous handlers.

    Raises:
        WrongLoop: the caller is not the main thread.
    """
    request = StopRequest()
    _requests.append(request)
    try:
        _install_handlers()
        yield request
    finally:
        _requests.remove(request)
        while _previous_handlers and not _requests:
            number, previous = _previous_handlers.popitem()
            # None stands for a handler that was not installed by Python.
            signal.signal(number, signal.SIG_DFL if previous is None else previous)


def _install_handlers() -> None:
    try:
        for number in _SIGNALS:
            _previous_handlers.setdefault(number, signal.signal(number, _on_signal))
    except ValueError:
        raise WrongLoop(
            "serve() handles signals, which only the main thread can do",
            "Call run() in this thread, and close() to stop it",
        ) from None


def _on_signal(number: int, _frame: object) -> None:
    if all(request.is_set for request in _requests):
        # Not the signal's default action: process 1 of a container would ignore it.
        os._exit(128 + number)
    for request in _requests:
        request.set()
