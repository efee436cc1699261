"""The limit of a turn of the event loop."""

import asyncio
from functools import partial

import pytest

from ledgermq.base import iteration_limit
from ledgermq.base.iteration_limit import IterationLimit, Lane, sweep


@pytest.mark.parametrize(("pause_ms", "length_ms"), [(0, 12), (1, 11), (2, 10), (500, 10)])
async def test_a_turn_right_after_another_one_is_at_most_a_quarter_longer(
    monkeypatch, pause_ms, length_ms
):
    now_ms = 1000
    monkeypatch.setattr(iteration_limit, "_ITERATION_MS", 10)
    monkeypatch.setattr(iteration_limit, "mono_ms", lambda: now_ms)
    limit = IterationLimit()
    assert not limit.is_over()
    await asyncio.sleep(0)
    begin_ms = now_ms = now_ms + pause_ms
    while not limit.is_over():
        now_ms += 1
    assert now_ms - begin_ms == length_ms


@pytest.mark.parametrize("waiting", [10, 5000])
async def test_a_send_waits_for_one_turn_of_each_other_lane(waiting):
    limit, served = IterationLimit(), []
    for lane in (Lane.SINGLE, Lane.BACKLOG) * waiting + (Lane.SENDS,) * 2:
        limit.put_off(partial(served.append, lane), lane)
    done = asyncio.Event()
    limit.put_off(done.set)
    await done.wait()
    assert served[:6] == [Lane.SENDS, Lane.SINGLE, Lane.BACKLOG] * 2


@pytest.mark.parametrize(("others_ms", "deferred_ms"), [(1, 5), (10, 10), (100, 16)])
async def test_a_lasting_backlog_gets_as_much_time_as_all_other_work(
    monkeypatch, others_ms, deferred_ms
):
    """Else the requests of consumers wait for minutes at a saturated leader."""
    now_ms = 1000

    def work():
        nonlocal now_ms
        now_ms += 1

    monkeypatch.setattr(iteration_limit, "_ITERATION_MS", 4)
    monkeypatch.setattr(iteration_limit, "mono_ms", lambda: now_ms)
    limit = IterationLimit()
    for _ in range(2000):
        limit.put_off(work)
    shares_ms = []
    while now_ms < 2300:
        begin_ms = now_ms = now_ms + others_ms
        await asyncio.sleep(0)
        shares_ms.append(now_ms - begin_ms)
    assert (shares_ms[1], shares_ms[-1]) == (5, deferred_ms)


@pytest.mark.parametrize("count", [250, 5000])
async def test_a_sweep_visits_each_item_once_and_a_hundred_in_an_iteration(count):
    visited = []
    sweep(range(count), visited.append)
    for done in range(100, count + 200, 100):
        assert visited == list(range(min(done, count)))
        await asyncio.sleep(0)
