"""What the checked load counts."""

from types import SimpleNamespace

import pytest

from ledgermq import MessageQueue, Pulled
from ledgermq.tooling.load.checking import read_back
from ledgermq.tooling.load.pace import Pace
from ledgermq.tooling.load.tally import Counts, Place, Tally

QUEUE = MessageQueue("Mine", "RaftNode00", 0)


def test_each_message_is_counted_once_in_any_order_of_events() -> None:
    tally = Tally()
    for number in range(4):
        tally.begin(number)
    tally.receive(0)  # before its acknowledgement
    for number in range(3):
        tally.acknowledge(number, Place(QUEUE, number, 0))
    tally.fail()
    for number in (1, 1, 3):  # 3 was stored, although its send failed
        tally.receive(number)
    tally.lose(1)  # it has arrived meanwhile
    tally.lose(2)
    assert tally.counts == Counts(acknowledged=3, received=2, repeated=1, lost=1, failed=1)
    tally.receive(2)
    assert (tally.counts.received, tally.counts.lost, tally.counts.awaited) == (3, 0, 0)


def test_the_longest_pause_includes_one_that_lasts() -> None:
    pace = Pace(10)
    pace.acknowledge(9, 11.5)  # sent before the measurement
    assert (pace.longest_s, pace.median_ms) == (1.5, None)
    pace.acknowledge(11.5, 11.75)
    assert (pace.pause_s(12), pace.pause_s(14), pace.median_ms) == (1.5, 2.25, 250)


@pytest.mark.parametrize(
    ("stored", "later_offset", "found", "lost"),
    [
        pytest.param([7, 8, 9], None, {7, 8, 9}, set(), id="all are there"),
        pytest.param([7], None, {7}, set(), id="a deposed leader lacks the end"),
        pytest.param([7], 3, {7}, set(), id="the next message proves that the end exists"),
        pytest.param([7, 20], None, {7}, {8}, id="another message has the offset"),
        pytest.param([7], 1, {7}, {8, 9}, id="a later message got the offset"),
    ],
)
async def test_a_loss_needs_proof(stored, later_offset, found, lost) -> None:
    async def read(_queue, offset, **_):
        messages = [SimpleNamespace(body=b"%d" % n) for n in stored[offset : offset + 2]]
        return Pulled(messages, offset + len(messages), False, 0, 0, len(stored))

    reader, offsets = SimpleNamespace(read=read), {7: 0, 8: 1, 9: 2}
    assert await read_back(reader, QUEUE, offsets, int, later_offset) == (found, lost)
