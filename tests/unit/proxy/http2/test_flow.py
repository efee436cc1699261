"""Flow control in both directions, messages in pieces, and calls that end early."""

import pytest

from .client import (
    DATA,
    END,
    PING,
    Peer,
    data,
    frame,
    headers,
    message,
    request,
    settings,
    window,
)

KB = 1024
WINDOW = 65_535


def pieces(stream: int, sent: bytes, flags: int = 0) -> list[bytes]:
    """Bytes of messages in frames as long as possible; the last one has the flags."""
    parts = [sent[at : at + 16 * KB] for at in range(0, len(sent), 16 * KB)]
    return [frame(DATA, 0, stream, p) for p in parts[:-1]] + [frame(DATA, flags, stream, parts[-1])]


def test_an_answer_waits_for_the_windows_of_stream_and_connection():
    peer = Peer()
    peer.say(settings(window=4))
    assert peer.say(request(1)) == ["HEADERS 1", "DATA 1 4"]
    assert peer.say(window(0, 100)) == []
    assert peer.say(window(1, 1)) == ["DATA 1 1"]
    assert peer.say(settings(window=6)) == ["SETTINGS ACK", "DATA 1 2"]
    assert peer.session.sender.pending_bytes == 3
    assert peer.say(window(1, 3)) == ["DATA 1 3", "HEADERS 1 END"]
    assert peer.events == ["Drained 1"]
    assert peer.session.sender.pending_bytes == 0
    assert not peer.session.streams


def test_a_smaller_initial_window_counts_for_what_was_sent_already():
    peer = Peer()
    peer.say(headers(1), data(1, b"1234"))
    assert peer.say(settings(window=5)) == ["SETTINGS ACK"]
    assert peer.say(data(1, b"5678")) == []
    assert peer.say(window(1, 3)) == []  # -4 + 3
    assert peer.say(window(1, 3)) == ["DATA 1 2"]


def test_streams_share_the_window_of_the_connection_in_turn():
    peer = Peer()
    peer.say(settings(window=1 << 20, payload=1 << 20), headers(1), headers(3), headers(5))
    for stream in (1, 3, 5):
        peer.session.send(peer.calls[stream], bytes(100 * KB))
    assert peer.read() == ["HEADERS 1", f"DATA 1 {WINDOW}", "HEADERS 3", "HEADERS 5"]
    order = [peer.say(window(0, 10 * KB)) for _ in range(4)]
    assert order == [[f"DATA {stream} {10 * KB}"] for stream in (1, 3, 5, 1)]


def test_a_long_message_is_sent_once_there_is_memory():
    peer = Peer()
    peer.say(headers(1))
    first, *others = pieces(1, message(bytes(200 * KB)), END)
    assert peer.say(first) == []
    assert peer.events == ["MemoryNeeded 1"]
    session = peer.session
    assert (session.receiver.held_bytes, session.receiver.waiting) == (16 * KB - 5, 1)
    session.grant(peer.calls[1])
    rest = 200 * KB + 5 - WINDOW
    assert peer.read() == [f"WINDOW_UPDATE 1 {rest}"]
    assert (session.receiver.held_bytes, session.receiver.missing_bytes) == (200 * KB, 184 * KB + 5)
    assert not session.receiver.waiting
    peer.say(settings(window=1 << 20), window(0, 1 << 20), *others)
    assert peer.events == ["MemoryNeeded 1"]
    assert not session.streams
    assert (session.receiver.held_bytes, session.receiver.missing_bytes) == (0, 0)


def test_a_stream_is_limited_until_its_messages_are_taken():
    peer = Peer(takes=False)
    peer.say(headers(1), *pieces(1, message(bytes(9_995)) * 6))
    assert peer.say(data(1, b"")) == []
    assert peer.say(*pieces(1, bytes(6 * KB))) == ["RST_STREAM 1 FLOW_CONTROL_ERROR"]

    peer = Peer()
    peer.say(headers(1))
    came = peer.say(*pieces(1, message(bytes(9_995)) * 60))
    opened = sum(int(f.split()[2]) for f in came if f.startswith("WINDOW_UPDATE 1"))
    assert 600_000 - WINDOW <= opened <= 600_000


def test_the_window_of_the_connection_opens_again_whatever_becomes_of_the_bytes():
    peer = Peer()
    frames = pieces(1, message(bytes(64 * KB - 6)))
    opened = 0
    for stream in range(1, 401, 2):
        came = peer.say(headers(stream), *(f[:5] + stream.to_bytes(4) + f[9:] for f in frames))
        opened += sum(
            int(f.split()[1]) for f in came if f.startswith("WINDOW_UPDATE") and len(f.split()) == 2
        )
    assert opened >= 200 * 64 * KB - (16 << 20)


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"\1" + message(b"x")[1:], "12"),
        (message(bytes(1001)), "8"),
        (message(bytes(1001))[:5], "8"),
        (message(b"hello")[:9], "3"),
        (message(b"hello")[:3], "3"),
    ],
    ids=["compressed", "too long", "prefix of a long one", "cut off", "cut prefix"],
)
def test_a_message_that_cannot_be_read_ends_its_call(sent, status):
    peer = Peer(message_bytes=1000)
    assert peer.say(headers(1), frame(DATA, END, 1, sent)) == [f"HEADERS 1 END {status}"]
    assert peer.events == ["Ended 1"]
    assert not peer.faults
    assert not peer.session.streams


def test_what_a_client_still_sends_to_an_ended_call_is_ignored():
    peer = Peer(message_bytes=1000)
    came = peer.say(headers(1), data(1, bytes(1001)), data(1, b"x"), frame(DATA, END, 1))
    assert came == ["HEADERS 1 END 8", "RST_STREAM 1 NO_ERROR"]
    assert not peer.faults
    assert peer.say(request(3)) == ["HEADERS 3", "DATA 3 10", "HEADERS 3 END"]


def test_requests_that_are_not_of_grpc_get_a_text():
    peer = Peer()
    fields = [(":method", "GET"), (":scheme", "http"), (":path", "/")]
    sent = headers(1, fields=fields, end=True)
    assert peer.say(sent) == ["HEADERS 1", "DATA 1 45", "HEADERS 1 END 12"]
    assert not peer.calls


@pytest.mark.parametrize("payload", [(1234).to_bytes(8), bytes((2, 4, 16, 16, 9, 14, 7, 7))])
def test_a_ping_that_measures_the_bandwidth_is_acknowledged_with_the_next_response(payload):
    peer, ping = Peer(), frame(PING, 0, 0, payload)
    assert peer.say(ping) == []
    assert peer.say(request(1))[-2:] == ["HEADERS 1 END", "PING ACK"]
    assert peer.came[-1].payload == payload
    assert [peer.say(ping), peer.wait(5000), peer.wait(1000)] == [[], [], ["PING ACK"]]
    assert peer.say(ping, ping) == ["PING ACK"] * 2
