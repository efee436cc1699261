"""The event loop of a blocking client survives an interrupt of any call."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

import pytest

from ledgermq.client.sync.loop_thread import LoopThread


def interrupt_at(number):
    calls = count()

    def profile(_frame, event, _argument):
        if event in {"call", "c_return"} and next(calls) == number:
            raise KeyboardInterrupt

    return profile


@pytest.mark.filterwarnings("ignore:coroutine 'sleep' was never awaited")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # in a finalizer
def test_ctrl_c_anywhere_in_a_call_leaves_the_loop_running():
    """Signal handlers run at calls: interrupt `call` at its first one, then its second, …."""
    thread, other = LoopThread("test"), ThreadPoolExecutor(1)
    results = []
    try:
        for number in range(100):
            with suppress(KeyboardInterrupt):
                try:
                    sys.setprofile(interrupt_at(number))
                    results.append(thread.call(lambda: asyncio.sleep(0, "done")))
                finally:
                    sys.setprofile(None)
            assert (
                other.submit(thread.call, lambda: asyncio.sleep(0, "alive")).result(10) == "alive"
            )
    finally:
        thread.stop()
        other.shutdown(wait=False)
    assert set(results) == {"done"}
    assert len(results) < 100
