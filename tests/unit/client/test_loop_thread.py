"""The event loop of a blocking client survives an interrupt of any call."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from itertools import count
from unittest.mock import patch

import pytest

from ledgermq.client.errors import ClientClosed
from ledgermq.client.sync import handover
from ledgermq.client.sync.loop_thread import LoopThread


def interrupt_at(number):
    calls = count()

    def profile(_frame, event, _argument):
        if event in {"call", "c_return"} and next(calls) == number:
            raise KeyboardInterrupt

    return profile


@pytest.mark.filterwarnings("ignore:coroutine 'sleep' was never awaited")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # in a finalizer
@pytest.mark.parametrize("takes_turns", [False, True])
def test_ctrl_c_anywhere_in_a_call_leaves_the_loop_running(takes_turns):
    """Signal handlers run at calls: interrupt `call` at its first one, then its second, …."""
    thread, other = LoopThread("test"), ThreadPoolExecutor(1)
    results = []
    try:
        for number in range(100):
            with suppress(KeyboardInterrupt):
                try:
                    sys.setprofile(interrupt_at(number))
                    results.append(
                        thread.call(lambda: asyncio.sleep(0, "done"), takes_turns=takes_turns)
                    )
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


THREADS = 12
NUMBER = ContextVar[int]("number")


@pytest.fixture
def thread():
    thread = LoopThread("test")
    yield thread
    thread.stop()


def send_together(thread, pool, then=None):
    """Start sends that end in one loop iteration; each returns its thread's number, or fails."""
    arrived, full = [], asyncio.Event()

    async def work():
        arrived.append(NUMBER.get())
        if len(arrived) == THREADS:
            asyncio.get_running_loop().call_soon(then or full.set)
        await full.wait()
        return 12 // NUMBER.get()

    def send(number):
        NUMBER.set(number)
        return thread.call(work, takes_turns=True)

    return [pool.submit(send, number) for number in range(THREADS)]


def test_senders_wake_each_other_and_get_their_own_outcomes(thread, monkeypatch):
    monkeypatch.setattr(handover, "_ROUND_S", 60)
    wakers, wake = [], handover.Turn.wait

    def wait(turn):
        turn.signal.wait()
        wakers.append(turn.pass_on is not None)
        turn.signal.set()
        wake(turn)

    with ThreadPoolExecutor(THREADS) as pool, patch.object(handover.Turn, "wait", wait):
        failed, *sent = send_together(thread, pool)
        assert [one.result(10) for one in sent] == [12 // n for n in range(1, THREADS)]
        assert isinstance(failed.exception(10), ZeroDivisionError)
        assert wakers == [True] * THREADS
        assert pool.submit(thread.call, lambda: asyncio.sleep(0, "alive")).result(10) == "alive"


@pytest.mark.parametrize("closes", [False, True])
def test_interrupted_senders_delay_no_other_one_for_long(thread, monkeypatch, closes):
    monkeypatch.setattr(handover.Turn, "wait", lambda turn: turn.signal.wait())  # wakes nobody
    monkeypatch.setattr(handover, "_ROUND_S", 60 if closes else 0)
    with ThreadPoolExecutor(THREADS) as pool:
        sent = send_together(
            thread, pool, threading.Thread(target=thread.stop).start if closes else None
        )
        errors = [type(one.exception(10)) for one in sent]
    expected = [ClientClosed] * THREADS if closes else [ZeroDivisionError] + [type(None)] * 11
    assert errors == expected
    if not closes:
        assert thread.call(lambda: asyncio.sleep(0, "alive")) == "alive"
