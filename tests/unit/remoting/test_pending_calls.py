"""The timers of requests that wait for their responses."""

import asyncio
from unittest.mock import Mock

from ledgermq.base.errors import RequestTimeoutError
from ledgermq.remoting.pending_calls import PendingCalls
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
