"""Threads for calls that wait for another machine: name lookups, HTTP requests, network mounts.

A blocking call cannot be cancelled. In a thread pool, a few hung calls would delay all other work,
and the exit of the process. So each call gets a daemon thread of its own.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

# The name lookups and requests to an address server that run at once; the others wait.
MAX_THREADS: Final = 64
_NAME: Final = "ledgermq network call"
_POLL_S: Final = 0.02


def start_thread[T](name: str, work: Callable[[], T]) -> Future[T]:
    """Run `work` in a new daemon thread.

    Raises:
        OSError: the system allows no further thread.
    """
    result = Future[T]()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as e:  # noqa: BLE001 - the caller receives it
            result.set_exception(e)

    try:
        threading.Thread(target=run, name=name, daemon=True).start()
    except RuntimeError as e:
        raise OSError(str(e)) from e
    return result


async def in_own_thread[T](work: Callable[[], T], timeout_s: float) -> T:
    """Return the result of `work`; it waits for its start while `MAX_THREADS` other calls run.

    Raises:
        TimeoutError: no result in time. The thread counts until `work` returns.
    """
    async with asyncio.timeout(timeout_s):
        # Unlike a semaphore, this count is valid for several event loops, and after a fork.
        while sum(thread.name == _NAME for thread in threading.enumerate()) >= MAX_THREADS:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)
        return await asyncio.wrap_future(start_thread(_NAME, work))
