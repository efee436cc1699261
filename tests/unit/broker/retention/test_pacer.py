"""Responses to sends are delayed while unread messages are carried."""

import asyncio

import pytest

from ledgermq.broker.interfaces import not_leader
from ledgermq.broker.log import pacer as pacer_module
from ledgermq.broker.log.pacer import Pacer
from tests.support import until


def pacer_at(rate: float) -> Pacer:
    pacer = Pacer()
    pacer.rate = rate
    return pacer


async def test_responses_keep_their_order_and_take_the_time_of_their_bytes() -> None:
    pacer, now_s, done = pacer_at(1000), asyncio.get_running_loop().time, []
    begun_s = now_s()
    for n, size in enumerate([30, 1, 20]):
        pacer.slowed(lambda n: done.append((n, now_s() - begun_s)), size)(n)
    await until(lambda: len(done) == 3)
    assert [n for n, _ in done] == [0, 1, 2]
    assert all(s > due_s - 0.002 for (_, s), due_s in zip(done, [0.03, 0.031, 0.051], strict=True))


async def test_the_delay_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacer_module, "_MAX_DELAY_S", 0.01)
    pacer, done = pacer_at(1), []
    for n in range(100):
        pacer.slowed(done.append, 1 << 20)(n)
    await until(lambda: len(done) == 100)
    assert done == list(range(100))


async def test_errors_and_short_delays_do_not_wait() -> None:
    pacer, done, error = pacer_at(1_000_000), [], not_leader()
    pacer.slowed(done.append, 10)("stored")
    pacer.slowed(done.append, 1 << 20)(error)
    assert done == ["stored", error]


async def test_a_stop_sends_all_responses_at_once() -> None:
    pacer, done = pacer_at(1), []
    first, second = (pacer.slowed(done.append, 1000) for _ in range(2))
    first(1)
    assert done == []
    pacer.stop()
    second(2)
    assert done == [1, 2]
