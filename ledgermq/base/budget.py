"""The time that long jobs may take in one iteration of the event loop."""

import asyncio
import threading

from .iteration_limit import IterationLimit


class _Current(threading.local):
    """The budget of this thread's event loop."""

    loop: asyncio.AbstractEventLoop | None = None
    budget: IterationLimit


_current = _Current()


async def pause() -> None:
    """For a long job: let other tasks run if its share of this iteration's time is used up."""
    loop = asyncio.get_running_loop()
    if _current.loop is not loop:
        _current.loop, _current.budget = loop, IterationLimit()
    await _current.budget.pause()
