"""Rules of RFC 9113: what a client sends, and which frames must come back."""

import pytest

from .client import (
    ACK,
    CONTINUATION,
    DATA,
    END,
    FIELDS,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PRIORITISED,
    PRIORITY,
    PUSH,
    RESET,
    SETTINGS,
    WHOLE,
    WINDOW,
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

ANSWER = ["HEADERS 1", "DATA 1 10", "HEADERS 1 END"]
OPEN = headers(1)
BAD = "GOAWAY PROTOCOL_ERROR"
BAD_SIZE = "GOAWAY FRAME_SIZE_ERROR"
TOO_WIDE = (1 << 31) - 1


def without(name: str) -> tuple[tuple[str, str], ...]:
    return tuple(field for field in FIELDS if field[0] != name)


def opening(*fields: tuple[str, str]) -> bytes:
    """Begin stream 1 with a header block of one's own."""
    return frame(HEADERS, WHOLE, 1, block(fields))


RULES = {
    "a call": (request(1), ANSWER),
    "4.1 unknown types and flags are ignored": (
        frame(99, 0xFF, 7, b"x")
        + frame(HEADERS, WHOLE | 0x40, 1, block())
        + data(1, b"hello", flags=END),
        ANSWER,
    ),
    "4.1 the reserved bit is ignored": (
        OPEN + data(1 | 1 << 31, b"hello", flags=END),
        ANSWER,
    ),
    "4.2 no frame is longer than 16384": (frame(DATA, 0, 1, bytes(16385)), BAD_SIZE),
    "4.3 a damaged header block": (
        frame(HEADERS, WHOLE, 1, b"\xff"),
        "GOAWAY COMPRESSION_ERROR",
    ),
    "5.1 idle: DATA": (data(1, b""), BAD),
    "5.1 idle: RST_STREAM": (reset(1), BAD),
    "5.1 idle: WINDOW_UPDATE": (window(1, 1), BAD),
    "5.1 half closed: DATA": (
        OPEN + data(1, b"", flags=END) + data(1, b""),
        "RST_STREAM 1 STREAM_CLOSED",
    ),
    "5.1 closed: DATA after RST_STREAM": (
        OPEN + reset(1) + data(1, b""),
        "RST_STREAM 1 STREAM_CLOSED",
    ),
    "5.1 closed: WINDOW_UPDATE, PRIORITY and RST_STREAM are ignored": (
        OPEN + reset(1) + window(1, 1) + reset(1) + frame(PRIORITY, 0, 1, bytes(5)),
        [],
    ),
    "5.1 closed: HEADERS": (OPEN + reset(1) + OPEN, "GOAWAY STREAM_CLOSED"),
    "5.1.1 even number": (headers(2), BAD),
    "5.1.1 lower number": (headers(5) + headers(3), "GOAWAY STREAM_CLOSED"),
    "5.3.1 priority of itself": (frame(PRIORITY, 0, 1, b"\0\0\0\1\0"), BAD),
    "6.1 DATA on the connection": (frame(DATA, 0, 0, b"x"), BAD),
    "6.1 padding": (
        OPEN + frame(DATA, PADDED | END, 1, b"\3" + message(b"hello") + bytes(3)),
        ANSWER,
    ),
    "6.1 padding is longer than its frame": (OPEN + frame(DATA, PADDED, 1, b"\5abcd"), BAD),
    "6.1 padding without its length": (OPEN + frame(DATA, PADDED, 1), BAD),
    "6.2 padding and priority": (
        frame(HEADERS, WHOLE | PADDED | PRIORITISED, 1, b"\2" + bytes(5) + block() + bytes(2))
        + data(1, b"hello", flags=END),
        ANSWER,
    ),
    "6.2 a cut priority": (frame(HEADERS, WHOLE | PRIORITISED, 1, b"abc"), BAD_SIZE),
    "6.3 PRIORITY on the connection": (frame(PRIORITY, 0, 0, bytes(5)), BAD),
    "6.3 PRIORITY of 4 bytes": (frame(PRIORITY, 0, 1, bytes(4)), BAD_SIZE),
    "6.4 RST_STREAM of 3 bytes": (OPEN + frame(RESET, 0, 1, bytes(3)), BAD_SIZE),
    "6.4 RST_STREAM on the connection": (reset(0), BAD),
    "6.5 settings are acknowledged": (settings(streams=1), ["SETTINGS ACK"]),
    "6.5 settings of a stream": (frame(SETTINGS, 0, 1), BAD),
    "6.5 settings of 5 bytes": (frame(SETTINGS, 0, 0, bytes(5)), BAD_SIZE),
    "6.5 an acknowledgement with settings": (frame(SETTINGS, ACK, 0, bytes(6)), BAD_SIZE),
    "6.5.2 ENABLE_PUSH": (settings(push=2), BAD),
    "6.5.2 INITIAL_WINDOW_SIZE": (settings(window=1 << 31), "GOAWAY FLOW_CONTROL_ERROR"),
    "6.5.2 MAX_FRAME_SIZE is too small": (settings(payload=16383), BAD),
    "6.5.2 MAX_FRAME_SIZE is too large": (settings(payload=1 << 24), BAD),
    "6.6 PUSH_PROMISE": (frame(PUSH, WHOLE, 1, bytes(4)), BAD),
    "6.7 PING is answered": (frame(PING, 0, 0, b"12345678"), ["PING ACK"]),
    "6.7 an answer to PING is not answered": (frame(PING, ACK, 0, b"12345678"), []),
    "6.7 PING of a stream": (frame(PING, 0, 1, bytes(8)), BAD),
    "6.7 PING of 7 bytes": (frame(PING, 0, 0, bytes(7)), BAD_SIZE),
    "6.8 after GOAWAY the open calls go on": (
        OPEN + frame(GOAWAY, 0, 0, bytes(8)) + data(1, b"hello", flags=END),
        ANSWER,
    ),
    "6.8 GOAWAY of a stream": (frame(GOAWAY, 0, 1, bytes(8)), BAD),
    "6.8 GOAWAY of 7 bytes": (frame(GOAWAY, 0, 0, bytes(7)), BAD_SIZE),
    "6.9 WINDOW_UPDATE of 3 bytes": (frame(WINDOW, 0, 0, bytes(3)), BAD_SIZE),
    "6.9 a connection's window opens by 0": (window(0, 0), BAD),
    "6.9 a stream's window opens by 0": (OPEN + window(1, 0), "RST_STREAM 1 PROTOCOL_ERROR"),
    "6.9.1 a connection's window is too wide": (window(0, TOO_WIDE), "GOAWAY FLOW_CONTROL_ERROR"),
    "6.9.1 a stream's window is too wide": (
        OPEN + window(1, TOO_WIDE),
        "RST_STREAM 1 FLOW_CONTROL_ERROR",
    ),
    "6.9.2 settings make a stream's window too wide": (
        OPEN + window(1, 1000) + settings(window=TOO_WIDE),
        ["SETTINGS ACK", "GOAWAY FLOW_CONTROL_ERROR"],
    ),
    "6.10 headers in three frames": (
        frame(HEADERS, 0, 1, block()[:5])
        + frame(CONTINUATION, 0, 1, block()[5:9])
        + frame(CONTINUATION, WHOLE, 1, block()[9:])
        + data(1, b"hello", flags=END),
        ANSWER,
    ),
    "6.10 CONTINUATION without HEADERS": (frame(CONTINUATION, WHOLE, 1, block()), BAD),
    "6.10 CONTINUATION of another stream": (
        frame(HEADERS, 0, 1, block()) + frame(CONTINUATION, WHOLE, 3),
        BAD,
    ),
    "6.10 another frame between": (
        frame(HEADERS, 0, 1, block()) + frame(PING, 0, 0, bytes(8)),
        BAD,
    ),
    "8.1 headers behind the messages": (
        OPEN + data(1, b"hello") + frame(HEADERS, WHOLE | END, 1, block((("a", "b"),))),
        ANSWER,
    ),
    "8.1 headers behind half a message": (
        OPEN + frame(DATA, 0, 1, b"\0\0") + frame(HEADERS, WHOLE | END, 1, block((("a", "b"),))),
        ["HEADERS 1 END 3"],
    ),
    "8.1 headers in the middle of a request": (
        OPEN + frame(HEADERS, WHOLE, 1, block((("a", "b"),))),
        "RST_STREAM 1 PROTOCOL_ERROR",
    ),
    "8.1 a pseudo-header behind the messages": (
        OPEN + frame(HEADERS, WHOLE | END, 1, block(((":path", "/"),))),
        "RST_STREAM 1 PROTOCOL_ERROR",
    ),
    "8.1.1 content-length": (
        headers(1, ("content-length", "10")) + data(1, b"hello", flags=END),
        ANSWER,
    ),
    **{
        f"{section} {name}": (opening(*fields), "RST_STREAM 1 PROTOCOL_ERROR")
        for section, name, fields in [
            ("8.2.1", "upper case", (*FIELDS, ("Name", "x"))),
            ("8.2.1", "a name with a space", (*FIELDS, ("a b", "x"))),
            ("8.2.1", "an empty name", (*FIELDS, ("", "x"))),
            ("8.2.1", "a value with a line end", (*FIELDS, ("a", "x\ny"))),
            ("8.2.1", "a value with a space behind it", (*FIELDS, ("a", "x "))),
            ("8.2.2", "connection", (*FIELDS, ("connection", "close"))),
            ("8.2.2", "te", (*without("te"), ("te", "gzip"))),
            ("8.3", "an unknown pseudo-header", ((":name", "x"), *FIELDS)),
            ("8.3", "a pseudo-header of answers", ((":status", "200"), *FIELDS)),
            ("8.3", "a pseudo-header behind others", (*FIELDS[1:], FIELDS[0])),
            ("8.3", "a pseudo-header twice", (FIELDS[0], *FIELDS)),
            ("8.3.1", "no method", without(":method")),
            ("8.3.1", "no scheme", without(":scheme")),
            ("8.3.1", "no path", without(":path")),
            ("8.3.1", "an empty path", ((":path", ""), *without(":path"))),
            ("8.1.1", "a wrong content-length", (*FIELDS, ("content-length", "x"))),
            ("gRPC", "a wrong grpc-timeout", (*FIELDS, ("grpc-timeout", "1h"))),
        ]
    },
}


@pytest.mark.parametrize(("sent", "answer"), RULES.values(), ids=RULES)
def test_rule(sent, answer):
    peer = Peer()
    came = peer.say(sent)
    assert came == ([answer] if isinstance(answer, str) else answer)
    ends = any(text.startswith("GOAWAY") for text in came)
    assert peer.session.is_over == ends
    assert bool(peer.faults) == ("_ERROR" in str(came) or "STREAM_CLOSED" in str(came))
    # A fault of a stream leaves the others alone.
    assert peer.say(request(9)) == ([] if ends else ["HEADERS 9", "DATA 9 10", "HEADERS 9 END"])


@pytest.mark.parametrize(
    ("hello", "fault"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "does not speak HTTP/2"),
        (b"\0\0\0\x10{}", "does not speak HTTP/2"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + request(1), "does not start with its settings"),
    ],
)
def test_3_4_a_connection_begins_with_the_preface_and_settings(hello, fault):
    peer = Peer(hello=hello)
    assert peer.session.is_over
    assert fault in peer.faults[0]
