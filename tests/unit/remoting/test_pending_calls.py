"""The timers of requests that wait for their responses."""

import asyncio
from unittest.mock import Mock

import pytest

from ledgermq.base.errors import RequestTimeoutError
from ledgermq.remoting import frame, pending_calls
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.pending_calls import PendingCalls
from ledgermq.remoting.registry import ProcessorRegistry
from tests.support import until


async def test_a_held_request_causes_no_sweep_and_delays_no_other_timeout():
    calls, held, short = PendingCalls(), [], []
    calls._sweep = sweep = Mock(wraps=calls._sweep)
    calls.add(1, 11, 600_000, held.append, reads_fields=False)
    await asyncio.sleep(0.25)
    assert not sweep.called
    calls.add(2, 10, 1, short.append, reads_fields=False)
    await until(lambda: short)
    await asyncio.sleep(0.25)
    assert (sweep.call_count, type(short[0]), held) == (1, RequestTimeoutError, [])
    calls.fail("closed")


@pytest.mark.parametrize("trickles", [False, True])
async def test_an_arriving_response_extends_only_pulls_and_pops(monkeypatch, trickles):
    monkeypatch.setattr(pending_calls, "_MAX_EXTENSION_MS", 400 if trickles else 60_000)
    monkeypatch.setattr(pending_calls, "_ARRIVING_MS", 60_000 if trickles else 400)
    connection, pop, send = Connection(ProcessorRegistry()), [], []
    connection._calls.add(1, RequestCode.POP_MESSAGE, 1, pop.append, reads_fields=False)
    connection._calls.add(2, RequestCode.SEND_MESSAGE, 1, send.append, reads_fields=False)
    connection.data_received(frame.encode(response(0, body=bytes(20_000)))[:10_000])
    await until(lambda: send)
    assert not pop
    await until(lambda: pop)
    assert isinstance(pop[0], RequestTimeoutError)
