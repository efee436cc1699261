"""The window that limits requests in flight."""

import asyncio
from collections.abc import Callable

from ledgermq.client.producer.window import Window
from tests.support import until


async def test_returns_outcomes_in_request_order():
    window: Window[str] = Window()
    settles = [await window.enter(1) for _ in range(3)]
    for settle, outcome in zip(reversed(settles), "cba", strict=True):
        settle(outcome)
    assert await window.finish() == ["a", "b", "c"]


async def test_finishes_without_requests():
    assert await Window[int]().finish() == []


async def test_finish_waits_for_all_outcomes():
    window: Window[int] = Window()
    settle = await window.enter(1)
    task = asyncio.create_task(window.finish())
    await asyncio.sleep(0)
    assert not task.done()
    settle(5)
    assert await task == [5]


async def test_limits_requests_in_flight():
    window: Window[int] = Window(max_in_flight=2)
    first = await window.enter(1)
    await window.enter(1)
    third = asyncio.create_task(window.enter(1))
    await asyncio.sleep(0)
    assert not third.done()
    first(0)
    await third
    assert window.in_flight == 2


async def test_limits_bytes_in_flight():
    window: Window[int] = Window(max_bytes=10)
    first = await window.enter(8)
    second = asyncio.create_task(window.enter(3))
    await asyncio.sleep(0)
    assert not second.done()
    first(0)
    await second
    assert window.bytes_in_flight == 3


async def test_waits_until_several_requests_fit():
    window: Window[int] = Window(max_in_flight=16)
    settles = [await window.enter(1) for _ in range(16)]
    waiting = asyncio.create_task(window.enter(1))
    await asyncio.sleep(0)
    settles[0](0)
    await asyncio.sleep(0)
    assert not waiting.done()
    settles[1](0)
    await waiting
    await window.enter(1)
    assert window.in_flight == 16


async def test_calls_before_wait_before_each_wait():
    held: list[Callable[[int], None]] = []

    def let_go(in_flight: int) -> None:
        """Send the delayed requests; their outcomes arrive immediately."""
        for settle in held:
            settle(in_flight)
        held.clear()

    window: Window[int] = Window(max_in_flight=4, before_wait=let_go)
    async with asyncio.timeout(5):
        for _ in range(6):
            settle = await window.enter(1)
            held.append(settle)
        assert await window.finish() == [4, 4, 4, 4, 2, 2]


async def test_sends_an_oversized_request_alone():
    window: Window[int] = Window(max_bytes=10)
    settle = await window.enter(50)
    settle(1)
    assert await window.finish() == [1]


async def test_yields_to_the_event_loop():
    window: Window[int] = Window()
    turns = []

    async def other() -> None:
        while True:
            turns.append(window.in_flight)
            await asyncio.sleep(0)

    task = asyncio.create_task(other())
    for _ in range(500):
        await window.enter(1)
    task.cancel()
    assert len(turns) > 3
    await until(task.done)
