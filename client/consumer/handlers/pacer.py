"""Lets a consumer settle and renew its messages between the blocking calls of async handlers.

All handlers that are ready run in one loop iteration, and a request needs several iterations. So
twenty handlers that block for 2 s each would let a lease of 30 s expire.
"""

import asyncio
import types
from collections.abc import Callable, Coroutine, Generator
from contextvars import copy_context
from typing import Any

from ledgermq.base.clock import mono_ms

# A step of a handler, from one `await` to the next, is a blocking call if it takes this long.
_BLOCKING_MS = 5


class Pacer:
    """Runs handlers step by step, and pauses them after blocking calls.

    Args:
        limit_ms: the total time of the blocking calls between two pauses.
        catch_up: gets the name of the handler's message and the ms of its call; returns the task
            for which all handlers wait.
    """

    def __init__(self, limit_ms: int, catch_up: Callable[[str, int], asyncio.Task[None]]) -> None:
        self._limit_ms = limit_ms
        self._catch_up = catch_up
        self._blocked_ms = 0
        self._pause: asyncio.Task[None] | None = None

    @types.coroutine
    def run(self, handler: Coroutine[Any, Any, None], name: str) -> Generator[Any]:
        """Await `handler`, with its own copy of the context variables."""
        context = copy_context()
        error: BaseException | None = None
        while True:
            start_ms = mono_ms()
            try:
                step: Callable[[Any], Any] = handler.send if error is None else handler.throw
                awaited = context.run(step, error)
            except StopIteration:
                return
            finally:
                error = None
                if (took_ms := mono_ms() - start_ms) >= _BLOCKING_MS:
                    self._count(name, took_ms)
            try:
                yield awaited
            except GeneratorExit:
                handler.close()
                raise
            except BaseException as e:  # noqa: BLE001 (the next step raises it in the handler)
                error = e
            while self._pause is not None and not self._pause.done():
                try:
                    yield from asyncio.wait([self._pause]).__await__()
                except asyncio.CancelledError as e:
                    error = e

    def _count(self, name: str, took_ms: int) -> None:
        self._blocked_ms += took_ms
        if self._blocked_ms >= self._limit_ms:
            self._blocked_ms = 0
            self._pause = self._catch_up(name, took_ms)


def paced_by(frame: types.FrameType) -> object:
    """Return the handler that a frame of `Pacer.run` is running; None for any other frame."""
    return frame.f_locals["handler"] if frame.f_code is Pacer.run.__code__ else None
