"""The twins of mqproxy agree with its handlers, on valid and on damaged input."""

from unittest.mock import patch

import hpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.proxy import messages, requests
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.http2 import header_decoder, whole_calls
from ledgermq.proxy.http2.frames import Fault
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Rejection
from ledgermq.remoting.message import MessageExt
from tests.support.fuzz import scaled
from tests.unit.proxy.http2 import client as h2

from .test_twins import I32, I64, pair_of, same

pytestmark = pytest.mark.compiled

CONFIG = ProxyConfig(max_message_size=300, max_user_property_size=40, user_property_max_num=3)
PLAIN = st.text("abcXYZ019-", min_size=1, max_size=12)
# Mostly valid: a request has a dozen texts, and one invalid text makes it unusual.
TEXT = st.integers(0, 11).flatmap(
    lambda n: PLAIN if n else st.text("a |\x01\x02\n\x7f\xa0\u3000é订😀", max_size=70)
)
# Each replaces some bytes at a position.
DAMAGE = st.lists(st.tuples(st.integers(0), st.integers(0, 3), st.binary(max_size=3)), max_size=2)


def damaged(data, changes):
    for at, size, new in changes:
        begin = at % (len(data) + 1)
        data = data[:begin] + new + data[begin + size :]
    return data


def mostly(usual, unusual):
    return st.integers(0, 11).flatmap(lambda n: usual if n else unusual)


TIME = st.fixed_dictionaries(
    {}, optional={"seconds": mostly(st.integers(0, 1 << 33), I64), "nanos": st.integers(0, 10**9)}
)
SYSTEM = st.fixed_dictionaries(
    {"message_id": TEXT, "message_type": mostly(st.integers(1, 2), st.integers(-1, 7))},
    optional={
        **dict.fromkeys(("tag", "born_host", "message_group", "trace_context"), TEXT),
        "keys": st.lists(TEXT, max_size=3),
        "body_encoding": mostly(st.just(1), st.integers(0, 3)),
        "body_digest": st.just({"type": 1, "checksum": "AB"}),
        "born_timestamp": TIME,
        "queue_id": st.integers(0, 9),
    },
)
RARE = st.sampled_from([{"priority": 1}, {"delivery_timestamp": {}}, {"lite_topic": "a"}])
PROPERTY = st.fixed_dictionaries({"key": mostly(TEXT, st.just("TAGS")), "value": TEXT})
MESSAGE = st.fixed_dictionaries(
    {
        "topic": st.just({"name": "T"}),
        "user_properties": st.lists(PROPERTY, max_size=4),
        "system_properties": st.builds(dict.__or__, SYSTEM, mostly(st.just({}), RARE)),
        "body": mostly(st.binary(min_size=1, max_size=200), st.sampled_from([b"", bytes(301)])),
    }
)


def check_send(data):
    """Return whether the twin reads a request; if so, the handlers must read the same."""
    usual = messages.read_usual_send(data, CONFIG)
    if usual is not None:
        (message,) = pb.SendMessageRequest.FromString(data).messages
        with patch.object(messages, "check_topic_name"):  # the service does that for both
            out = messages.outgoing(message, CONFIG, 0)
        assert [getattr(usual.out, n) for n in out.__slots__] == [
            getattr(out, n) for n in out.__slots__
        ]
        assert usual.kind == messages.sent_type(message.system_properties)
    return usual is not None


@scaled(600)
@given(st.lists(MESSAGE, min_size=1, max_size=2), DAMAGE)
def test_sends(sent, changes):
    for some in (sent[:1], sent):
        data = pb.SendMessageRequest(messages=some).SerializeToString()
        check_send(data)
        check_send(damaged(data, changes))


def test_a_send_of_an_official_client_is_usual_and_no_part_of_it_is():
    system = {
        "tag": "订单", "keys": ["a", "b"], "message_id": "01AB", "body_encoding": 1, "queue_id": 3,
        "message_type": 2, "message_group": "g", "born_host": "h", "trace_context": "t",
        "born_timestamp": {"seconds": 1_800_000_000, "nanos": 5_000_000},
    }  # fmt: skip
    fields = {"topic": {"name": "T"}, "user_properties": [{"key": "k", "value": "v"}]}
    message = pb.Message(system_properties=system, body=b"x" * 200, **fields)
    data = pb.SendMessageRequest(messages=[message]).SerializeToString()
    assert check_send(data)
    assert not any(check_send(data[:size]) for size in range(len(data)))
    for at in range(len(data)):
        for bit in range(8):
            check_send(damaged(data, [(at, 1, bytes([data[at] ^ 1 << bit]))]))


ENTRY = st.fixed_dictionaries({}, optional={"message_id": TEXT, "receipt_handle": TEXT})
NAMED = st.fixed_dictionaries({"name": TEXT}, optional={"resource_namespace": TEXT})


@scaled(400)
@given(NAMED, NAMED, mostly(st.tuples(ENTRY), st.lists(ENTRY, max_size=3)), DAMAGE)
def test_acks(group, topic, entries, changes):
    def outcome(read, data):
        try:
            return read(data)
        except (Rejection, UnicodeDecodeError) as e:
            return str(e)

    whole = pb.AckMessageRequest(group=group, topic=topic, entries=entries).SerializeToString()
    for data in (whole, damaged(whole, changes)):
        pure, twin = (outcome(read, data) for read in pair_of(requests.read_ack))
        assert twin == pure


NAMES = "__SHARDINGKEY", "__BORNHOST", "TRACE_CONTEXT", "UNIQ_KEY", "TAGS", "POP_CK"
RARE_NAMES = "TRAN_MSG", "TIMER_DELIVER_MS", "DELAY", "_SYS_MSG_PRIORITY_", "DLQ_ORIGIN_TOPIC"
LONG = st.builds(str.__mul__, TEXT, st.sampled_from([1, 1, 1, 40, 2000]))
PROPERTIES = st.dictionaries(
    mostly(TEXT | st.sampled_from(NAMES), st.sampled_from(RARE_NAMES)), LONG, max_size=6
)
MS = mostly(st.integers(0, 1 << 62), I64)
STORED = st.builds(
    MessageExt,
    **dict.fromkeys(("topic", "tag", "born_host", "store_host", "msg_id"), LONG),
    **dict.fromkeys(("born_timestamp_ms", "store_timestamp_ms", "queue_offset"), MS),
    **dict.fromkeys(("physical_offset", "store_size", "flag", "sys_flag"), st.just(0)),
    queue_id=I32,
    body=st.builds(bytes.__mul__, st.binary(max_size=20), st.sampled_from([1, 9, 1000])),
    keys=st.lists(LONG, max_size=3),
    properties=PROPERTIES,
    reconsume_times=st.integers(0, 99),
    prepared_transaction_offset=st.just(0),
    offset_msg_id=st.just(""),
)


@scaled(400)
@given(STORED, TEXT, st.integers(0, 300), MS)
def test_received_messages(message, handle, attempt, invisible_ms):
    same(messages.encode_received, message, handle, attempt, invisible_ms)


HEADER_NAMES = st.sampled_from([":path", "te", "x-mq-request-id", "a", "A", "upgrade", ""])
HEADER_VALUES = mostly(
    st.text(st.characters(min_codepoint=33, max_codepoint=126), max_size=40),
    st.sampled_from(["trailers", " a", "a b", "a ", "é", "\n", "x" * 200, "y" * 1100, "z" * 4100]),
)
FIELDS = st.lists(
    st.tuples(mostly(PLAIN.map(str.lower), HEADER_NAMES), HEADER_VALUES, st.booleans())
)


def decoded(decoder, block):
    try:
        fields = decoder.decode(block)
    except Fault as e:
        fields = type(e), str(e)
    return fields, decoder._table, decoder._table_bytes


@scaled(300)
@given(
    st.sampled_from([4096, 300, 100, 0]),
    st.lists(st.tuples(FIELDS, st.booleans(), mostly(st.just([]), DAMAGE)), max_size=8),
)
def test_header_blocks(table_bytes, blocks):
    encoder, twin, pure = hpack.Encoder(), *(header_decoder.HeaderDecoder() for _ in range(2))
    encoder.header_table_size = table_bytes
    for fields, is_coded, changes in [([], False, []), *blocks]:
        block = damaged(encoder.encode(fields * 2, huffman=is_coded), changes)
        with patch.object(header_decoder, "decode_usual", lambda *_: None):
            expected = decoded(pure, block)
        assert decoded(twin, block) == expected


def test_the_blocks_of_many_calls_are_usual_while_the_table_evicts():
    encoder, table, free_bytes = hpack.Encoder(), header_decoder._STATIC.copy(), 4096
    for n in range(200):
        fields = [(":method", "POST"), ("te", "trailers"), ("x-mq-request-id", f"{n:036}")]
        found, free_bytes = header_decoder.decode_usual(encoder.encode(fields), table, free_bytes)
        assert found == fields
    assert len(table) < 130


TIMEOUTS = "3S", "2999m", "2999999u", "99999999n", "0m", "1M", "1H", "123456789m", "m", "1x", "-1S"
ODD = ("content-length", "9"), (":status", "200"), (":path", "/b"), ("te", "gzip"), ("a", "1")
START = list(h2.FIELDS)
CALLS = st.lists(
    st.tuples(
        mostly(st.just(START), st.permutations(START) | st.just(START[1:])),
        st.lists(mostly(st.tuples(st.just("x-id"), PLAIN), st.sampled_from(ODD)), max_size=1),
        st.lists(st.tuples(st.just("grpc-timeout"), st.sampled_from(TIMEOUTS)), max_size=1),
        mostly(st.just(2), st.integers(-2, 3)),
        st.booleans(),
        st.binary(max_size=70),
    ),
    max_size=6,
)


def frames_of(calls):
    encoder, stream = hpack.Encoder(), 1
    for start, more, timeout, step, has_priority, body in calls:
        stream = max(stream + step, 0)
        block = bytes(5 * has_priority) + encoder.encode([*start, *more, *timeout])
        yield h2.frame(h2.HEADERS, h2.WHOLE | 0x20 * has_priority, stream, block)
        yield h2.frame(h2.DATA, h2.END, stream, h2.message(body))


def served(data):
    """Return all that a session and its calls know after these bytes."""
    peer = h2.Peer(streams=4, message_bytes=60, header_fields=len(START) + 1)
    peer.say(data)
    calls = {n: (stream.headers, stream.deadline_ms) for n, stream in peer.calls.items()}
    decoder = peer.session._decoder
    return peer.came, peer.faults, peer.events, calls, decoder._table, decoder._table_bytes


@scaled(600)
@given(CALLS, st.just([]) | DAMAGE)
def test_whole_calls(calls, changes):
    data = damaged(b"".join(frames_of(calls)), changes)
    with patch.object(whole_calls, "read_call", lambda *_: None):
        expected = served(data)
    assert served(data) == expected


def test_a_call_of_an_official_client_is_whole_and_no_part_of_it_is():
    data = b"".join(frames_of([(START, [], [("grpc-timeout", "2999999u")], 2, True, b"x")]))
    decoder, limits = header_decoder.HeaderDecoder(), h2.Limits()
    assert not any(decoder.read_call(data[:size], 0, 0, limits) for size in range(len(data)))
    call = decoder.read_call(data, 0, 0, limits)
    assert (call.stream_id, call.timeout_ms, call.message, call.end) == (3, 2999, b"x", len(data))
