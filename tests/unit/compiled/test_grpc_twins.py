"""The twins of mqproxy agree with its handlers, on valid and on damaged input."""

from contextlib import suppress
from itertools import count
from unittest.mock import patch

import hpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple

from ledgermq.proxy import messages, popped, requests
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.http2 import header_decoder, sender, session, whole_calls
from ledgermq.proxy.http2.frames import Fault
from ledgermq.proxy.http2.header_table import HeaderTable
from ledgermq.proxy.schema import pb, wire
from ledgermq.remoting import frame
from ledgermq.remoting.acl import credentials
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.pop import PopMessageRequest
from ledgermq.remoting.message import encode_record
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
        assert astuple(usual.out) == astuple(out)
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


ACK = st.builds(
    pb.AckMessageRequest,
    group=mostly(st.just({"name": "G"}), NAMED),
    topic=mostly(st.just({"name": "T"}), NAMED),
    entries=mostly(st.tuples(ENTRY), st.lists(ENTRY, max_size=3)),
)


@scaled(400)
@given(st.lists(st.tuples(ACK, mostly(st.just([]), DAMAGE)), max_size=4))
def test_acks(acks):
    sent = [damaged(ack.SerializeToString(), changes) for ack, changes in acks]
    usual = requests.read_usual_acks(sent)
    for data, entry in zip(sent, zip(usual.message_ids, usual.handles, strict=True), strict=False):
        assert requests.read_ack(data) == requests.AckRequest(usual.group, usual.topic, [entry])


@scaled(100)
@given(TEXT, TEXT, st.integers(0, (1 << 63) - 1))
def test_responses(message_id, handle, offset):
    same(wire.sent, message_id, offset)
    same(wire.acknowledged, message_id, handle)
    same(wire.delivered_at, offset >> 16)


def check_signed(keys, data):
    """Return whether the twin signs a frame; if so, the Python code must make the same request."""
    usual = credentials.sign_usual(keys.access_key, keys.secret_key, data)
    if usual is not None:
        with patch.object(credentials, "sign_usual", lambda *_: None):
            expected = keys.sign_frame(data)
        assert usual[:4] == (len(usual) - 4).to_bytes(4)
        assert usual[4:] == expected[4:]
    return usual is not None


@scaled(300)
@given(
    TEXT,
    st.dictionaries(mostly(TEXT, st.just("Signature")), TEXT, min_size=1, max_size=20),
    st.binary(max_size=200),
    DAMAGE,
)
def test_signatures(name, fields, body, changes):
    keys = credentials.Credentials("shop" + name.encode().hex()[:40], "secret-" + name)
    data = frame.encode(request(310, fields, body))
    check_signed(keys, data)
    check_signed(keys, data[:8] + damaged(data[8:], changes))


def test_a_send_of_mqproxy_is_signed_by_the_twin():
    data = frame.encode(request(310, {"b": "主题", "i": "TAGS\1a\2"}, b"body"))
    assert check_signed(credentials.Credentials("shop", "secret-1"), data)


NAMES = "__SHARDINGKEY", "__BORNHOST", "TRACE_CONTEXT", "TAGS", "KEYS"
RARE_NAMES = (
    "TRAN_MSG", "TIMER_DELIVER_MS", "DELAY", "_SYS_MSG_PRIORITY_", "DLQ_ORIGIN_TOPIC", "POP_CK",
)  # fmt: skip
LONG = st.builds(str.__mul__, TEXT, st.sampled_from([1, 1, 1, 15]))
PROPERTIES = st.lists(
    st.tuples(mostly(TEXT | st.sampled_from(NAMES), st.sampled_from(RARE_NAMES)), LONG), max_size=6
)
MS = mostly(st.integers(0, 1 << 62), I64)
HOST = mostly(st.just(b"\x7f\0\0\1\0\0\x2a\x9f"), st.just(bytes(20)))
RECORD = st.builds(
    encode_record,
    **dict.fromkeys(("born_timestamp_ms", "store_timestamp_ms"), MS),
    **dict.fromkeys(("queue_offset", "physical_offset"), MS),
    **dict.fromkeys(("born_host", "store_host"), HOST),
    **dict.fromkeys(("flag", "prepared_transaction_offset"), st.just(0)),
    topic=st.sampled_from([b"T", b"%RETRY%G_T"]),
    queue_id=mostly(st.integers(0, 1), I32),
    sys_flag=mostly(st.just(0), st.integers(0, 15)),
    reconsume_times=mostly(st.integers(0, 3), I32),
    body=st.builds(bytes.__mul__, st.binary(max_size=20), st.sampled_from([1, 9, 1000])),
    properties=st.builds(
        lambda first, own: "".join(f"{name}\1{value}\2" for name, value in first + own).encode(),
        mostly(st.just([("UNIQ_KEY", "01AB")]), st.just([])),
        PROPERTIES,
    ),
)


def check_popped(records, *, is_ordered=False, times=0, tag=None):
    """Return whether the twin encodes a response; if so, the Python code must encode the same."""
    header = PopMessageRequest(
        consumer_group="G", topic="T", queue_id=-1, max_msg_nums=32, invisible_time=30_500,
        poll_time=0, born_time=0, init_mode=0, order=is_ordered,
    )  # fmt: skip
    ext = {
        "popTime": "1800000000000", "invisibleTime": "30000", "reviveQid": "1000", "restNum": "0",
        "startOffsetInfo": "0 0 5;0 1 6;1 0 7", "orderCountInfo": f"0 1 {times}",
    }  # fmt: skip
    response = popped.Popped(RemotingCommand(0, ext, records), header, "broker-a")
    wanted = popped.Wanted(3, tag and tag.__eq__)
    usual = response.encode_if_usual(wanted)
    if usual is not None:
        assert all(map(wanted.includes, response.decode()))
        assert usual == popped.encode(response.decode(), header.invisible_time)
    return usual is not None


@scaled(400)
@given(st.lists(RECORD, max_size=2), DAMAGE, st.booleans(), st.integers(0, 1), st.none() | PLAIN)
def test_popped_messages(records, changes, is_ordered, times, tag):
    for data in (*records, damaged(b"".join(records), changes)):
        check_popped(data)
        check_popped(data, is_ordered=is_ordered, times=times, tag=tag)


def stored(properties):
    return encode_record(
        topic=b"T", queue_id=1, flag=0, queue_offset=6, physical_offset=99, sys_flag=0,
        born_timestamp_ms=1, born_host=bytes(8), store_timestamp_ms=2, store_host=bytes(8),
        reconsume_times=0, prepared_transaction_offset=0, body=b"body",
        properties=properties.encode(),
    )  # fmt: skip


def test_a_message_of_an_official_client_is_usual_and_no_part_of_it_is():
    record = stored("TAGS\1a\2KEYS\1k 订\2UNIQ_KEY\1id\2own\1value\2")
    assert not check_popped(stored("UNIQ_KEY\1id\2own\1first\2own\1second"))
    assert check_popped(record * 2, tag="a")
    assert not any(check_popped(record[:size]) for size in range(1, len(record)))
    for at in range(len(record)):
        for bit in range(8):
            check_popped(damaged(record, [(at, 1, bytes([record[at] ^ 1 << bit]))]))


@pytest.mark.parametrize("tiny", ["keys", "properties"])
def test_the_shortest_keys_and_properties_fit_the_response(tiny):
    names = [chr(code) for code in range(33, 127)]
    text = "KEYS\1" + "k " * 16_000 if tiny == "keys" else "".join(f"{n}\1v\2" for n in names)
    assert check_popped(stored(f"UNIQ_KEY\1id\2{text}"))


HEADER_NAMES = st.sampled_from([":path", "te", "x-mq-request-id", "a", "A", "upgrade", ""])
HEADER_VALUES = mostly(
    st.text(st.characters(min_codepoint=33, max_codepoint=126), max_size=40),
    st.sampled_from(["trailers", " a", "a b", "a ", "é", "\n", "x" * 200, "y" * 1100, "z" * 4100]),
)
FIELDS = st.lists(
    st.tuples(mostly(PLAIN.map(str.lower), HEADER_NAMES), HEADER_VALUES, st.booleans())
)


def fields_in(table):
    fields = []
    with suppress(IndexError):
        fields += map(table.get, count(1))
    return fields


def pure_table():
    return patch.object(header_decoder, "HeaderTable", pair_of(HeaderTable).pure)


def decoded(decoder, block):
    try:
        fields = decoder.decode(block)
    except Fault as e:
        fields = type(e), str(e)
    return fields, fields_in(decoder.table)


@scaled(300)
@given(
    st.sampled_from([4096, 300, 100, 0]),
    st.lists(st.tuples(FIELDS, st.booleans(), mostly(st.just([]), DAMAGE)), max_size=8),
)
def test_header_blocks(table_bytes, blocks):
    encoder, twin = hpack.Encoder(), header_decoder.HeaderDecoder()
    with pure_table():
        pure = header_decoder.HeaderDecoder()
    encoder.header_table_size = table_bytes
    for fields, is_coded, changes in [([], False, []), *blocks]:
        block = damaged(encoder.encode(fields * 2, huffman=is_coded), changes)
        assert decoded(twin, block) == decoded(pure, block)


def test_the_blocks_of_many_calls_are_usual_while_the_table_evicts():
    encoder, table = hpack.Encoder(), HeaderTable()
    for n in range(400):
        fields = [(":method", "POST"), ("te", "trailers"), ("x-mq-request-id", f"{n:0{n % 99}}")]
        assert table.decode_usual(encoder.encode(fields)) == fields
        known = [
            (name.decode(), value.decode()) for name, value in encoder.header_table.dynamic_entries
        ]
        assert fields_in(table)[61:] == known


TIMEOUTS = (
    "3S",
    "2999m",
    "2900m",
    "2999999u",
    "99999999n",
    "0m",
    "1M",
    "1H",
    "123456789m",
    "m",
    "1x",
    "-1S",
)
ODD = ("content-length", "9"), (":status", "200"), (":path", "/b"), ("te", "gzip"), ("a", "1")
IDS = st.tuples(st.sampled_from(["x-mq-request-id", "x-mq-client-id"]), st.sampled_from("ab"))
START = list(h2.FIELDS)
CALLS = st.lists(
    st.tuples(
        mostly(st.just(START), st.permutations(START) | st.just(START[1:])),
        st.lists(mostly(IDS, st.sampled_from(ODD)), max_size=1),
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
    return peer.came, peer.faults, peer.events, calls, fields_in(peer.session._decoder.table)


@scaled(600)
@given(CALLS, st.just([]) | DAMAGE)
def test_whole_calls(calls, changes):
    data = damaged(b"".join(frames_of(calls)), changes)
    with patch.object(session, "read_calls", lambda *_: None), pure_table():
        expected = served(data)
    assert served(data) == expected


def whole(data):
    new = whole_calls.NewStreams(h2.Limits(), last_id=0, now_ms=1, send_window=99)
    return whole_calls.read_calls(data, 0, HeaderTable(), new, {})


def call_with(*, call="r", client="c", timeout="2999999u"):
    ids = [("x-mq-request-id", call), ("x-mq-client-id", client)]
    return START, ids, [("grpc-timeout", timeout)], 2, True, b"x"


def test_a_call_of_an_official_client_is_whole_and_no_part_of_it_is():
    data = b"".join(frames_of([call_with()]))
    assert not any(whole(data[:size]) for size in range(len(data)))
    (stream,) = whole(data).streams
    assert (stream.id, stream.deadline_ms, stream.request) == (3, 3000, b"x")
    assert whole(data).end == len(data)


@pytest.mark.parametrize(
    ("second", "count"),
    [({"call": "s", "timeout": "3S"}, 2), ({"client": "d"}, 1), ({"timeout": "2900m"}, 1)],
)
def test_calls_are_read_together_only_if_their_headers_are_alike(second, count):
    data = b"".join(frames_of([call_with(), call_with(**second)]))
    assert len(whole(data).streams) == count


SIZE = st.sampled_from([0, 9, 90, 16_379, 20_000, 50_000])
RESPONSE = SIZE.map(bytes) | st.lists(SIZE.map(bytes), max_size=3)


@scaled(200)
@given(
    st.lists(st.tuples(RESPONSE, st.booleans()), min_size=1, max_size=6),
    st.sampled_from(
        [b"", h2.settings(window=50), h2.settings(table=0), h2.settings(payload=70_000)]
    ),
)
def test_responses_of_a_batch(calls, settings):
    def output():
        peer = h2.Peer(hello=h2.HELLO + settings)
        (opened,) = peer.session.receive(b"".join(frames_of([call_with()] * len(calls))), 0)
        streams = opened.streams
        peer.say(*(h2.reset(s.id) for s, (_, resets) in zip(streams, calls, strict=True) if resets))
        peer.session.finish(streams, [response for response, _ in calls])
        return peer.session.take_output(), list(peer.session.streams), peer.session.sender._window

    with patch.object(sender, "frame_responses", pair_of(whole_calls.frame_responses).pure):
        expected = output()
    assert output() == expected
