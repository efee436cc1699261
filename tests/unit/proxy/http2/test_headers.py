"""Header blocks: decoded as `hpack` encodes them, and bounded."""

import hpack
import pytest
from hpack.exceptions import HPACKDecodingError
from hpack.huffman_table import decode_huffman
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.proxy.http2 import huffman
from ledgermq.proxy.http2.frames import ConnectionFault, StreamFault
from ledgermq.proxy.http2.header_decoder import TABLE_BYTES, HeaderDecoder
from ledgermq.proxy.http2.request_headers import deadline_ms

from .client import (
    CONTINUATION,
    HEADERS,
    PADDED,
    WHOLE,
    Peer,
    block,
    frame,
    headers,
    request,
    settings,
)

names = st.sampled_from([":path", "te-x", "user-agent", "x-mq-client-id"]) | st.text(
    "abcxyz-_.0", min_size=1, max_size=200
)
values = st.sampled_from(["/", "gzip", "a" * 3000]) | st.text(
    st.characters(min_codepoint=0x21, max_codepoint=0xFF), max_size=300
)
blocks = st.tuples(
    st.lists(st.tuples(names, values), max_size=8), st.booleans(), st.integers(0, TABLE_BYTES)
)


@given(st.lists(blocks, max_size=8))
def test_blocks_of_a_connection_are_decoded_as_they_were_encoded(sent):
    encoder, decoder = hpack.Encoder(), HeaderDecoder()
    for fields, is_huffman, table_bytes in sent:
        encoder.header_table_size = table_bytes
        encoded = encoder.encode(
            [(name.encode(), value.encode("latin-1")) for name, value in fields], huffman=is_huffman
        )
        assert decoder.decode(encoded) == fields


@given(st.binary(max_size=40))
def test_huffman_code_means_the_same_as_to_hpack(data):
    try:
        text = decode_huffman(data).decode("latin-1")
    except HPACKDecodingError:
        with pytest.raises(HPACKDecodingError):
            huffman.decode(data)
    else:
        assert huffman.decode(data) == text


@given(st.lists(st.binary(max_size=60), max_size=5))
def test_random_blocks_are_decoded_or_refused(sent):
    decoder = HeaderDecoder()
    for encoded in sent:
        try:
            assert len(decoder.decode(encoded)) <= len(encoded)
        except StreamFault:
            continue
        except ConnectionFault:
            break


def test_a_field_that_is_refused_is_refused_again_by_its_number():
    encoder = hpack.Encoder()
    fields = [*((":method", "POST"), (":scheme", "http"), (":path", "/a")), ("Bad", "x")]
    first, second, good = (encoder.encode(f) for f in (fields, fields, fields[:3]))
    assert len(second) == 4
    peer = Peer()
    answers = [peer.say(frame(HEADERS, WHOLE, i, b)) for i, b in ((1, first), (3, second))]
    assert answers == [["RST_STREAM 1 PROTOCOL_ERROR"], ["RST_STREAM 3 PROTOCOL_ERROR"]]
    assert peer.say(frame(HEADERS, WHOLE, 5, good)) == []
    assert peer.calls == {}  # no content-type: not a call of gRPC


TOO_MANY = [(f"a{i}", "") for i in range(200)]


@pytest.mark.parametrize(
    ("sent", "answer"),
    [
        (headers(1, *TOO_MANY), "RST_STREAM 1 ENHANCE_YOUR_CALM"),
        (headers(1, ("a", "x" * 8000)), None),
        (headers(1, ("a", "x" * 9500)), "GOAWAY ENHANCE_YOUR_CALM"),
        (frame(HEADERS, 0, 1, b"") + frame(CONTINUATION, 0, 1) * 20, "GOAWAY ENHANCE_YOUR_CALM"),
        (
            frame(HEADERS, 0, 1, bytes(5000)) + frame(CONTINUATION, 0, 1, bytes(5000)),
            "GOAWAY ENHANCE_YOUR_CALM",
        ),
        (frame(HEADERS, PADDED, 1, b"\1" + block() + b"\0"), None),
    ],
    ids=["fields", "bytes", "too many bytes", "empty frames", "bytes of all frames", "unfinished"],
)
def test_size_of_headers_is_limited(sent, answer):
    peer = Peer(header_bytes=8100)
    assert peer.say(sent) == ([answer] if answer else [])


def test_the_last_value_of_a_repeated_header_counts():
    peer = Peer()
    peer.say(request(1, b"", ("authorization", "1"), ("b", "2"), ("authorization", "3")))
    assert peer.calls[1].headers["authorization"] == "3"
    assert "b" not in peer.calls[1].headers


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("99999999H", 99999999 * 3_600_000),
        ("2M", 120_000),
        ("3S", 3000),
        ("15m", 15),
        ("2999u", 2),
        ("5000000n", 5),
        ("0S", 0),
    ],
)
def test_units_of_deadlines(text, ms):
    assert deadline_ms({"grpc-timeout": text}, 1000) == 1000 + ms


def test_the_first_block_after_a_new_table_size_announces_an_empty_table():
    peer = Peer()
    peer.say(request(1), settings(table=100), request(3), settings(table=0), request(5))
    starts = [f.payload[0] == 0x20 for f in peer.came if f.kind == HEADERS]
    assert starts == [False, False, True, False, False, False]
