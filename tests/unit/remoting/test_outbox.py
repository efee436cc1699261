"""The outbox writes a single frame at once and several frames of a turn together, in order."""

import asyncio
from typing import cast

import pytest

from ledgermq.remoting import outbox
from ledgermq.remoting.outbox import Outbox


class FakeTransport:
    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.closing = False
        self.waiting = 0

    def write(self, data: bytes) -> None:
        self.writes.append(data)

    def is_closing(self) -> bool:
        return self.closing

    def get_write_buffer_size(self) -> int:
        return self.waiting


@pytest.fixture
def transport() -> FakeTransport:
    return FakeTransport()


@pytest.fixture
def box(transport: FakeTransport) -> Outbox:
    box = Outbox()
    box.transport = cast(asyncio.Transport, transport)
    return box


async def test_writes_a_single_frame_at_once(box: Outbox, transport: FakeTransport) -> None:
    for n in range(3):
        box.send(b"%d" % n)
        assert transport.writes[-1] == b"%d" % n
        await asyncio.sleep(0)
    assert transport.writes == [b"0", b"1", b"2"]


async def test_joins_further_frames_of_a_turn_in_order(
    box: Outbox, transport: FakeTransport
) -> None:
    for n in range(5):
        box.send(b"%d" % n)
    assert transport.writes == [b"0"]
    assert box.backlog_bytes() == 4
    await asyncio.sleep(0)
    assert transport.writes == [b"0", b"1234"]
    assert box.backlog_bytes() == 0


async def test_joins_all_frames_after_a_turn_with_several(
    box: Outbox, transport: FakeTransport
) -> None:
    for turn in range(3):
        for n in range(3):
            box.send(b"%d%d " % (turn, n))
        await asyncio.sleep(0)
    assert transport.writes == [b"00 ", b"01 02 ", b"10 11 12 ", b"20 21 22 "]
    box.send(b"last of many")
    assert transport.writes[-1] == b"20 21 22 ", "the turn before had several"
    await asyncio.sleep(0)
    box.send(b"alone")
    assert transport.writes[-2:] == [b"last of many", b"alone"]


async def test_keeps_the_order_of_frames_sent_before_the_connection(
    transport: FakeTransport,
) -> None:
    box = Outbox()
    box.send(b"a")
    box.transport = cast(asyncio.Transport, transport)
    box.send(b"b")
    await asyncio.sleep(0)
    assert b"".join(transport.writes) == b"ab"


async def test_keeps_the_order_of_frames_after_a_flush(
    box: Outbox, transport: FakeTransport
) -> None:
    for part in (b"a", b"b"):
        box.send(part)
    box.flush()
    for part in (b"c", b"d"):
        box.send(part)
    await asyncio.sleep(0)
    assert b"".join(transport.writes) == b"abcd"


async def test_writes_nothing_to_a_closing_connection(
    box: Outbox, transport: FakeTransport
) -> None:
    transport.closing = True
    box.send(b"a")
    box.send(b"b")
    await asyncio.sleep(0)
    assert transport.writes == []
    assert box.backlog_bytes() == 0


async def test_writes_a_full_queue_before_the_end_of_the_turn(
    box: Outbox, transport: FakeTransport, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the transport detects that the other side does not read."""
    monkeypatch.setattr(outbox, "_MAX_QUEUED_BYTES", 10)
    for _ in range(4):
        box.send(b"12345")
    assert transport.writes == [b"12345", b"123451234512345"]


async def test_backlog_includes_the_transports_write_buffer(
    box: Outbox, transport: FakeTransport
) -> None:
    transport.waiting = 7
    for _ in range(2):
        box.send(b"xyz")
    assert box.backlog_bytes() == 7 + 3


def test_event_loops_that_were_closed_within_a_turn_are_forgotten() -> None:
    for _ in range(3):
        loop = asyncio.new_event_loop()
        loop.call_soon(Outbox().send, b"last")
        loop.call_soon(loop.stop)
        loop.run_forever()
        loop.close()
        assert list(outbox._in_iteration) == [loop]
