"""Calls in any chunking, and bytes that are changed on their way."""

import asyncio

import hpack
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.proxy.http2.server import GrpcServer
from tests.support import until
from tests.support.fuzz import attacked, fuzzing, profiles

from .client import (
    DATA,
    END,
    FIELDS,
    HEADERS,
    HELLO,
    PADDED,
    PING,
    WHOLE,
    Peer,
    Wire,
    answer_in,
    block,
    frame,
    message,
    reset,
    settings,
    window,
)
from .service import Service

OPEN = settings(window=(1 << 31) - 1) + window(0, 1 << 30)
Sent = dict[int, list[bytes]]


@st.composite
def calls(draw: st.DrawFn) -> tuple[Sent, bytes]:
    """Messages of several streams, and their frames, which alternate."""
    # As much as a client may send before it hears from the server.
    bodies = st.lists(st.integers(0, 16_000).map(bytes), max_size=4)
    sent = {2 * i + 1: found for i, found in enumerate(draw(st.lists(bodies, max_size=4)))}
    waiting = []
    for stream, found in sent.items():
        joined, size = b"".join(map(message, found)), draw(st.integers(500, 9000))
        parts = [joined[at : at + size] for at in range(0, len(joined), size)]
        if draw(st.booleans()):
            frames = [frame(DATA, PADDED, stream, b"\2" + part + b"\0\0") for part in parts]
        else:
            frames = [frame(DATA, 0, stream, part) for part in parts]
        trailers = frame(HEADERS, WHOLE | END, stream, block((("x", "y"),)))
        waiting.append([*frames, draw(st.sampled_from([frame(DATA, END, stream), trailers]))])
    order = []
    while rest := [frames for frames in waiting if frames]:
        order.append(rest[draw(st.integers(0, len(rest) - 1))].pop(0))
    encoder = hpack.Encoder()
    opening = b"".join(
        frame(HEADERS, WHOLE, stream, encoder.encode([*FIELDS, ("x-id", f"{stream}")]))
        for stream in sent
    )
    return sent, opening + b"".join(order)


def chunks(draw: st.DrawFn, data: bytes) -> list[bytes]:
    cuts = sorted(draw(st.lists(st.integers(0, len(data)), max_size=20)))
    return [data[a:b] for a, b in zip([0, *cuts], [*cuts, len(data)], strict=True)]


@st.composite
def damaged(draw: st.DrawFn) -> list[bytes]:
    """Calls and frames for the connection with some bytes changed or missing."""
    others = [frame(PING, 0, 0, bytes(8)), settings(window=100), window(1, 100), reset(1)]
    parts = [HELLO, draw(calls())[1], *draw(st.lists(st.sampled_from(others), max_size=3))]
    data = bytearray(b"".join(parts))
    for _ in range(draw(st.integers(1, 5))):
        # Most of the bytes are in messages: the first ones are more interesting.
        at = draw(st.integers(0, len(data) - 1) | st.integers(0, min(400, len(data) - 1)))
        if draw(st.booleans()):
            data[at] ^= 1 << draw(st.integers(0, 7))
        else:
            del data[at : at + draw(st.integers(1, 4))]
    return chunks(draw, bytes(data))


@fuzzing(100)
@given(calls(), st.data())
def test_calls_are_answered_in_any_chunking(made, data):
    sent, stream = made
    peer = Peer()
    peer.say(OPEN)
    peer.say(*chunks(data.draw, stream))
    assert {i: answer_in(peer.came, i) for i in sent} == {i: (b, "0", "") for i, b in sent.items()}
    session = peer.session
    assert not peer.faults
    assert not session.streams
    assert (
        session.receiver.held_bytes,
        session.receiver.missing_bytes,
        session.sender.pending_bytes,
    ) == (0, 0, 0)


@fuzzing(200)
@given(damaged())
def test_changed_bytes_leave_the_counts_of_a_connection_right(sent):
    peer = Peer(hello=b"")
    peer.say(*sent)
    session, streams = peer.session, peer.session.streams.values()
    assert session.receiver.held_bytes == sum(s.held_bytes for s in streams)
    assert session.receiver.missing_bytes == sum(s.missing_bytes for s in streams)
    assert session.sender.pending_bytes == sum(s.pending_bytes for s in streams)
    assert session.is_over or peer.wait(10_000_000)
    if not session.is_over:
        assert not session.streams


async def start() -> tuple[GrpcServer, int]:
    server = GrpcServer(Service().serve, host="127.0.0.1")
    return server, await server.start(0)


@profiles(quick=40, long=5000)
def test_changed_bytes_end_no_other_connection(examples: int) -> None:
    with attacked(start, lambda made: made[0].close(wait_s=0)) as target:

        @target.given(examples, damaged())
        async def attack(made, sent):
            server, port = made
            bad, good = await Wire.dial(port, hello=b""), await Wire.dial(port)
            assert await good.call(1) == ([b"hello"], "0", "")
            for part in sent:
                bad.say(part)
                await asyncio.sleep(0)
            assert await good.call(3) == ([b"hello"], "0", "")
            await bad.close()
            await good.close()
            await until(lambda: not server.connections)
            assert not server._shared.requests._usages
