"""The limit of a turn of the event loop."""

import asyncio

import pytest

from ledgermq.base import iteration_limit
from ledgermq.base.iteration_limit import IterationLimit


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
