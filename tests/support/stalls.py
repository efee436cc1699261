"""A pytest plugin that finds tests which depend on the machine's speed: the job `shuffled`.

It blocks the event loop now and then, as a busy machine does, at the worst moment: just after a
short timeout has started. A correct test passes.
"""

import asyncio
import random
import time
from typing import Any

import pytest

MAX_STALL_S = 0.25
MAX_STALLS = 6
CHANCE = 0.5


@pytest.fixture(autouse=True)
def stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let some of the test's timers expire before anything else can happen."""
    call_at, left = asyncio.BaseEventLoop.call_at, MAX_STALLS

    def stalling(loop: Any, when: float, callback: Any, *arguments: Any, **options: Any) -> Any:
        nonlocal left
        delay_s = when - loop.time()
        is_sleep = getattr(callback, "__name__", "") == "_set_result_unless_cancelled"
        if left and not is_sleep and 0.005 < delay_s <= MAX_STALL_S and random.random() < CHANCE:
            left -= 1
            loop.call_soon(time.sleep, delay_s)
        return call_at(loop, when, callback, *arguments, **options)

    monkeypatch.setattr(asyncio.BaseEventLoop, "call_at", stalling)
