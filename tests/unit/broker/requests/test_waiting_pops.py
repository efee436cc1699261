"""New messages wake as many held pops as they need."""

from types import SimpleNamespace

import pytest

from ledgermq.broker.consumers.long_polling import HeldPull
from ledgermq.broker.consumers.waiting_pops import ANY_QUEUE, WaitingPops


@pytest.mark.parametrize("woken", [0, 1, 2, 3])
async def test_messages_of_three_queues(woken: int) -> None:
    """Group G has taken all messages once this many pops have run."""
    runs = list[bool]()
    waiting = WaitingPops(lambda q: q.group == "H" or waiting.count("G", "T", -1) > 4 - woken)
    for group in "GGGGH":
        pop = HeldPull(1 << 60, None, runs.append, lambda: False)
        waiting.hold(group, "T", ANY_QUEUE, pop)
    waiting.arrived({("T", queue_id): [0, 0] for queue_id in range(3)})
    assert (waiting.count("G", "T", ANY_QUEUE), len(runs)) == (4 - woken, woken + 1)
    waiting.close()


async def test_a_client_that_reads_no_responses_does_not_keep_the_others_waiting() -> None:
    waiting, runs = WaitingPops(lambda _queue: True), list[bool]()
    for reads in (False, True, True):
        request = SimpleNamespace(serves_now=lambda reads=reads: reads), None
        pop = HeldPull(1 << 60, None, runs.append, lambda: False, "G", lambda r=request: r)
        waiting.hold("G", "T", ANY_QUEUE, pop)
    waiting.arrived({("T", 0): [0]})
    assert (waiting.count("G", "T", ANY_QUEUE), len(runs)) == (1, 2)
    waiting.close()
