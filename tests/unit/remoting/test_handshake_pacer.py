"""Which waiting TLS handshakes begin in a loop iteration."""

import asyncio
from itertools import groupby

import pytest

from ledgermq.base.net.tls import pacer


async def admitted(monkeypatch, count, iteration_ms, cancelled=()):
    """Return the numbers of the connections that begin, as a list for each iteration."""
    iteration, begun = 0, []
    monkeypatch.setattr(pacer, "mono_ms", lambda: iteration * iteration_ms)
    handshakes = pacer.HandshakePacer()

    async def connect(number):
        await handshakes.wait()
        begun.append((iteration, number))

    tasks = [asyncio.create_task(connect(number)) for number in range(count)]
    await asyncio.sleep(0)
    for number in cancelled:
        tasks[number].cancel()
    for _ in range(3 * count):
        await asyncio.sleep(0)
        iteration += 1
    return [[number for _, number in some] for _, some in groupby(begun, lambda one: one[0])]


async def test_an_idle_server_begins_one_handshake_at_a_time_the_newest_first(monkeypatch):
    assert await admitted(monkeypatch, 3, iteration_ms=1) == [[2], [1], [0]]


@pytest.mark.parametrize(("iteration_ms", "at_once"), [(20, 4), (5000, 8)])
async def test_a_busy_server_begins_more_handshakes_up_to_a_limit(
    monkeypatch, iteration_ms, at_once
):
    iterations = await admitted(monkeypatch, 100, iteration_ms)
    assert max(map(len, iterations)) == at_once
    assert sum(map(len, iterations)) == 100


async def test_a_closed_connection_does_not_stop_the_others(monkeypatch):
    assert await admitted(monkeypatch, 4, iteration_ms=1, cancelled=(1, 3)) == [[2], [0]]
