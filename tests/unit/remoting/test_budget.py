"""The budget of an iteration of the event loop."""

import asyncio
from functools import partial
from itertools import pairwise

import pytest

from ledgermq.base import budget
from ledgermq.base.budget import Budget, Lane, sweep


@pytest.mark.parametrize(("pause_ms", "length_ms"), [(0, 12), (1, 11), (2, 10), (500, 10)])
async def test_a_turn_right_after_another_one_is_at_most_a_quarter_longer(
    monkeypatch, pause_ms, length_ms
):
    now_ms = 1000
    monkeypatch.setattr(budget, "_ITERATION_MS", 10)
    monkeypatch.setattr(budget, "mono_ms", lambda: now_ms)
    limit = Budget()
    assert not limit.is_over()
    await asyncio.sleep(0)
    begin_ms = now_ms = now_ms + pause_ms
    while not limit.is_over():
        now_ms += 1
    assert now_ms - begin_ms == length_ms


@pytest.mark.parametrize("waiting", [10, 5000])
async def test_a_send_waits_for_one_turn_of_each_other_lane(waiting):
    limit, served = Budget(), []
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

    monkeypatch.setattr(budget, "_ITERATION_MS", 4)
    monkeypatch.setattr(budget, "mono_ms", lambda: now_ms)
    limit = Budget()
    for _ in range(2000):
        limit.put_off(work)
    shares_ms = []
    while now_ms < 2300:
        begin_ms = now_ms = now_ms + others_ms
        await asyncio.sleep(0)
        shares_ms.append(now_ms - begin_ms)
    assert (shares_ms[1], shares_ms[-1]) == (5, deferred_ms)


class Clock:
    """Replaces the budget's clock: each piece of work takes a millisecond."""

    def __init__(self, monkeypatch) -> None:
        self.ms, self.done = 1000, []
        monkeypatch.setattr(budget, "_ITERATION_MS", 4)
        monkeypatch.setattr(budget, "mono_ms", lambda: self.ms)
        monkeypatch.setattr(budget, "perf_counter", lambda: self.ms / 1000)

    def work(self, name) -> None:
        self.ms += 1
        self.done.append(name)


async def test_a_sweep_visits_each_item_once_and_few_in_an_iteration(monkeypatch):
    clock, counts = Clock(monkeypatch), []
    sweep(range(100), clock.work)
    for _ in range(100):
        counts.append(len(clock.done))
        await asyncio.sleep(0)
    assert clock.done == list(range(100))
    assert max(later - earlier for earlier, later in pairwise([0, *counts])) == 2


@pytest.mark.parametrize(
    ("others_ms", "is_new_leader", "job_ms"),
    [(0, False, 7), (30, False, 7), (123, False, 21), (900, False, 51), (30, True, 51)],
)
async def test_a_job_gets_a_sixth_of_the_time_of_other_work_within_limits(
    monkeypatch, others_ms, is_new_leader, job_ms
):
    clock, counts = Clock(monkeypatch), []
    monkeypatch.setattr(budget, "_ITERATION_MS", 101)
    if is_new_leader:
        budget.current().prefer_clients()
    job = asyncio.create_task(budget.gather(map(clock.work, range(1000))))
    while not job.done():
        clock.ms += others_ms
        counts.append(len(clock.done))
        await asyncio.sleep(0)
    assert counts[5] - counts[4] == job_ms


@pytest.mark.parametrize("jobs", [2, 3, 5])
async def test_long_jobs_share_the_time(monkeypatch, jobs):
    clock = Clock(monkeypatch)
    monkeypatch.setattr(budget, "_ITERATION_MS", 100)
    await asyncio.gather(*(budget.gather(map(clock.work, [job] * 3000)) for job in range(jobs)))
    first = clock.done[: 1000 * jobs]
    assert min(map(first.count, range(jobs))) > 800


@pytest.mark.parametrize("end", ["no request waits", "the time is over", "it is urgent"])
async def test_a_job_gives_way_to_the_clients_of_a_new_leader(monkeypatch, end):
    clock, own, urgent = Clock(monkeypatch), budget.current(), asyncio.Event()

    async def defer_a_request(after_ms: int) -> None:
        clock.ms += after_ms
        own.put_off((served := asyncio.Event()).set)
        await served.wait()

    await defer_a_request(0)
    await own.give_way()
    own.prefer_clients()
    await defer_a_request(2000)
    job = asyncio.create_task(own.give_way(urgent.is_set))
    assert not (await asyncio.wait([job], timeout=0.03))[0]
    if end == "no request waits":
        clock.ms += 100
    elif end == "the time is over":
        await defer_a_request(1000)
    else:
        urgent.set()
    await job
