"""What a client may hold, or make the server do; and for how long."""

import pytest

from ledgermq.proxy.http2.limits import Allowance

from .client import (
    DATA,
    END,
    GOAWAY,
    HEADERS,
    HELLO,
    PING,
    PRIORITY,
    Peer,
    block,
    data,
    frame,
    headers,
    message,
    request,
    reset,
    settings,
    window,
)

CALM = "GOAWAY ENHANCE_YOUR_CALM"
# Each costs the server work; a client with calls needs few of them.
FLOODS = {
    "pings": lambda _: frame(PING, 0, 0, bytes(8)),
    "answers to pings": lambda _: frame(PING, 1, 0, bytes(8)),
    "settings": lambda _: settings(window=1),
    "priorities": lambda i: frame(PRIORITY, 0, 2 * i + 1, bytes(5)),
    "GOAWAY": lambda _: frame(GOAWAY, 0, 0, bytes(8)),
    "unknown frames": lambda _: frame(99, 0, 0),
    "small windows": lambda _: window(0, 1),
    "empty frames": lambda i: (b"" if i else headers(1)) + frame(DATA, 0, 1),
    "quick resets": lambda i: headers(2 * i + 1) + reset(2 * i + 1),
    "quick resets of whole requests": lambda i: request(2 * i + 1) + reset(2 * i + 1),
    "malformed calls": lambda i: frame(HEADERS, 4, 2 * i + 1, block((("a", "b"),))),
    "refused calls": lambda i: headers(2 * i + 1),
}


@pytest.mark.parametrize("flood", FLOODS.values(), ids=FLOODS)
def test_a_flood_ends_its_connection(flood):
    peer = Peer(streams=1000)
    count = next(i for i in range(10_000) if CALM in peer.say(flood(i)))
    assert 1900 < count < 3100
    assert peer.say(request(99_999)) == []


def test_calls_allow_pings_and_resets():
    """A client in Go pings with each answer; others give up calls that take too long."""
    peer = Peer()
    for i in range(1500):
        peer.say(request(4 * i + 1), frame(PING, 0, 0, bytes(8)), window(0, 20))
        peer.say(headers(4 * i + 3))
        peer.now_ms += 100
        peer.say(reset(4 * i + 3))
    assert not peer.session.is_over


def test_answers_allow_pings():
    """Some clients send one whenever data comes."""
    peer = Peer()
    peer.say(settings(window=1 << 30), window(0, 1 << 30), headers(1))
    for _ in range(3000):
        peer.session.send(peer.calls[1], bytes(2000))
        assert peer.read()
        assert peer.say(frame(PING, 0, 0, bytes(8))) == ["PING ACK"]


def test_time_allows_further_frames():
    supply = Allowance(0)
    for second in range(1, 50):
        for _ in range(100):
            supply.take(second * 1000, "pings")


def test_open_streams_are_limited():
    peer = Peer(streams=3)
    answers = [peer.say(headers(i)) for i in (1, 3, 5, 7)]
    assert answers == [[], [], [], ["RST_STREAM 7 REFUSED_STREAM"]]
    assert peer.faults == ["has more than 3 calls at the same time"]
    assert peer.say(data(7, b"x")) == []  # was on its way
    peer.say(reset(1))
    assert peer.say(request(9)) == ["HEADERS 9", "DATA 9 10", "HEADERS 9 END"]


UNFINISHED = "does not finish a request"
HALF = frame(DATA, 0, 1, message(b"hello")[:7])
LATE = {
    "deadline": (headers(1, ("grpc-timeout", "60S")), "HEADERS 1 END 4", ""),
    "no message": (headers(1), "HEADERS 1 END 4", UNFINISHED),
    "an empty frame": (headers(1) + frame(DATA, 0, 1), "HEADERS 1 END 4", UNFINISHED),
    "half a message": (headers(1) + HALF, "HEADERS 1 END 4", UNFINISHED),
    "half of the next": (headers(1) + data(1, b"hello") + HALF, "HEADERS 1 END 4", UNFINISHED),
    "unread": (settings(window=5) + request(1), "HEADERS 1 END 4", "does not read a response"),
}


@pytest.mark.parametrize(("sent", "answer", "fault"), LATE.values(), ids=LATE)
def test_what_takes_too_long_is_ended(sent, answer, fault):
    peer = Peer()
    peer.say(sent)
    assert peer.wait(1) == peer.wait(59_998) == []
    assert answer in peer.wait(2)
    assert peer.faults == ([fault] if fault else [])


def test_a_silent_connection_is_closed():
    peer = Peer()
    peer.say(headers(1), data(1, b"hello"))
    assert [peer.wait(ms) for ms in (60_000, 59_000, 1000)] == [["PING"], [], ["GOAWAY NO_ERROR"]]
    assert peer.faults == ["does not respond to a PING"]


def test_each_message_has_its_own_time():
    peer = Peer()
    peer.say(headers(1))
    for _ in range(5):  # the end of a message and the beginning of the next
        peer.say(HALF)
        assert not any("END" in text for text in peer.wait(50_000))
        peer.say(frame(DATA, 0, 1, message(b"hello")[7:]))


def test_a_call_that_waits_between_messages_goes_on_while_the_client_answers_pings():
    peer = Peer()
    peer.say(headers(1), data(1, b"settings"))
    for _ in range(100):
        assert peer.wait(59_000) == []
        assert peer.wait(1000) == ["PING"]
        assert peer.wait(1000) == []
        peer.say(frame(PING, 1, 0, bytes(8)))
    assert list(peer.session.streams) == [1]


def test_a_connection_is_closed_120_s_after_its_last_call():
    peer = Peer(silent_ms=10_000_000)
    peer.now_ms = 50_000
    peer.say(request(1))  # no check sees it
    assert peer.wait(119_000) == []
    assert peer.wait(1000) == ["GOAWAY NO_ERROR"]
    assert peer.session.is_over
    assert not peer.faults


@pytest.mark.parametrize("hello", [b"", HELLO[:10], HELLO[:24], HELLO[:-1]])
def test_a_client_must_begin_in_time(hello):
    peer = Peer(hello=hello)
    assert peer.wait(29_000) == []
    assert peer.wait(1000) == ["GOAWAY SETTINGS_TIMEOUT"]
    assert peer.faults == ["connects and sends no settings"]


def test_a_server_that_stops_takes_no_further_calls_and_ends_the_open_ones():
    peer = Peer()
    peer.say(headers(1))
    peer.session.stop()
    assert peer.read() == ["GOAWAY NO_ERROR"]
    assert peer.say(headers(3)) == ["RST_STREAM 3 REFUSED_STREAM"]
    assert peer.say(data(1, b"hello", flags=END)) == ["HEADERS 1", "DATA 1 10", "HEADERS 1 END"]
    assert not peer.faults


def test_a_connection_is_crowded_beyond_half_of_its_streams():
    peer = Peer(streams=4)
    peer.say(headers(1), headers(3))
    assert not peer.session.is_crowded
    peer.say(headers(5))
    assert peer.session.is_crowded
