"""Captured frames: framing, both header serialisations, headers and bodies."""

import msgspec
import pytest

from ledgermq.base.errors import PeerError
from ledgermq.remoting import fastjson, frame
from ledgermq.remoting.bodies import registration
from ledgermq.remoting.bodies.base import Body
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.headers import (
    broker,
)
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.message import decode_batch, decode_properties, decode_records, encode_batch
from tests.golden.captured import VERSIONS, CapturedFrame, frames
from tests.support.registrations import compressed

R = RequestCode


def _classes(side: str, base: type) -> dict[int, type]:
    return {code: cls for code in R for cls in getattr(code.row, side) if issubclass(cls, base)}


REQUEST_HEADERS, REQUEST_BODIES = _classes("request", Header), _classes("request", Body)
REPLY_HEADERS, REPLY_BODIES = _classes("response", Header), _classes("response", Body)
RECORD_REPLIES = {R.PULL_MESSAGE, R.LITE_PULL_MESSAGE, R.QUERY_MESSAGE, R.VIEW_MESSAGE_BY_ID}
RECORD_REQUESTS = {R.CHECK_TRANSACTION_STATE, R.CONSUME_MESSAGE_DIRECTLY}
# Bodies that are a message body or a properties text.
OPAQUE_REQUEST_BODIES = {
    R.SEND_MESSAGE,
    R.SEND_MESSAGE_V2,
    R.SEND_BATCH_MESSAGE,
    R.SEND_REPLY_MESSAGE,
    R.SEND_REPLY_MESSAGE_V2,
    R.PUSH_REPLY_MESSAGE_TO_CLIENT,
    R.UPDATE_BROKER_CONFIG,
}
OPAQUE_REPLY_BODIES = {R.GET_BROKER_CONFIG, R.GET_NAMESRV_CONFIG}
# Codes of 5.x features that ledgermq does not handle.
NOT_OURS = {400, 401, 200050, 200051, 200053}
# Fields that every 5.x request may have, and fields that the broker ignores.
IGNORED_FIELDS = {"bname", "ReqT", "lo", "ns", "nsd", "oway", "removeOffset"}
# Unsupported features of 5.x: static topics, POP, retry policies.
IGNORED_BODY_FIELDS = {
    "mappingDataVersion",
    "topicQueueMappingInfoMap",
    "topicQueueMappingDetailMap",
    "groupRetryPolicy",
    "mqPopTable",
}

ALL = frames()
OURS = [f for f in ALL if f.request_code not in NOT_OURS]


def _ids(f: CapturedFrame) -> str:
    return f.name


def _fields(c: RemotingCommand) -> tuple[object, ...]:
    return (c.code, c.ext, c.body, c.remark, c.opaque, c.flag, c.language, c.version)


@pytest.mark.parametrize("captured", ALL, ids=_ids)
def test_frame_round_trip(captured: CapturedFrame) -> None:
    kind = frame.SerializeType(captured.raw[4])
    again = frame.encode(captured.command, kind)

    assert _fields(frame.decode(again[4:])) == _fields(captured.command)
    if kind is frame.SerializeType.ROCKETMQ:
        assert len(again) == len(captured.raw)


def test_capture_contains_both_serialisations() -> None:
    kinds = {f.raw[4] for f in ALL}
    assert kinds == {0, 1}


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("chunk", [1, 7, 1000, 1 << 20])
def test_decodes_the_whole_capture_as_one_stream(version: str, chunk: int) -> None:
    mine = [f for f in ALL if f.name.startswith(version)]
    stream = b"".join(f.raw for f in mine)
    decoder = frame.CommandDecoder()
    got = []
    for at in range(0, len(stream), chunk):
        got += decoder.feed(stream[at : at + chunk])
    assert [_fields(c) for c in got] == [_fields(f.command) for f in mine]


REQUESTS_WITH_FIELDS = [
    f for f in OURS if f.request is None and not set(f.command.ext) <= IGNORED_FIELDS
]


@pytest.mark.parametrize("captured", REQUESTS_WITH_FIELDS, ids=_ids)
def test_request_header_round_trip(captured: CapturedFrame) -> None:
    ext = captured.command.ext
    header = REQUEST_HEADERS[captured.command.code].from_ext(ext)
    _assert_same_fields(header, ext)


# The reply to a refused send has only some fields; the reply to a pull always has all.
WHOLE_REPLIES = [
    f
    for f in OURS
    if f.request is not None
    and f.command.ext
    and (f.command.code == ResponseCode.SUCCESS or f.request_code == R.PULL_MESSAGE)
]


@pytest.mark.parametrize("captured", WHOLE_REPLIES, ids=_ids)
def test_reply_header_round_trip(captured: CapturedFrame) -> None:
    header = REPLY_HEADERS[captured.request_code].from_ext(captured.command.ext)
    _assert_same_fields(header, captured.command.ext)


def _assert_same_fields(header: Header, ext: dict[str, str]) -> None:
    again = header.to_ext()
    known = {name: value for name, value in ext.items() if name not in IGNORED_FIELDS}
    assert {name: again.get(name) for name in known} == known
    # Added fields are defaults, so that both decode to the same header.
    assert type(header).from_ext(again) == header


def _body_class(captured: CapturedFrame) -> type[Body]:
    table = REQUEST_BODIES if captured.request is None else REPLY_BODIES
    return table[captured.request_code]


def _is_json(captured: CapturedFrame) -> bool:
    if captured.request is None:
        return captured.request_code not in OPAQUE_REQUEST_BODIES | RECORD_REQUESTS
    return captured.request_code not in OPAQUE_REPLY_BODIES | RECORD_REPLIES


@pytest.mark.parametrize("captured", [f for f in OURS if f.command.body and _is_json(f)], ids=_ids)
def test_body_round_trip(captured: CapturedFrame) -> None:
    command, code, cls = captured.command, captured.request_code, _body_class(captured)
    if code == R.REGISTER_BROKER and captured.request is None and command.body[:1] != b"{":
        _assert_compressed_registration(command)
        return
    body = cls.decode(command.body)
    again = body.encode()

    assert cls.decode(again) == body
    # The result is compact standard JSON with all fields of the original.
    standard = msgspec.json.decode(again)
    assert msgspec.json.encode(standard) == again
    assert _without_ignored(fastjson.loads(command.body), standard)


def _without_ignored(original: object, ours: object) -> bool:
    """Whether everything in `original` but the ignored fields is in `ours`."""
    if isinstance(original, dict) and isinstance(ours, dict):
        ours = {_sorted_key(k): v for k, v in ours.items()}
        wanted = {k: v for k, v in original.items() if k not in IGNORED_BODY_FIELDS}
        return all(k in ours and _without_ignored(v, ours[k]) for k, v in wanted.items())
    if isinstance(original, list) and isinstance(ours, list):
        pairs = zip(original, ours, strict=True)
        return all(_without_ignored(a, b) for a, b in pairs)
    return original == ours


def _sorted_key(key: str) -> str:
    if not key.startswith("{"):
        return key
    return msgspec.json.encode(msgspec.json.decode(key), order="sorted").decode()


def _assert_compressed_registration(command: RemotingCommand) -> None:
    header = broker.RegisterBrokerRequest.of(command)
    cls = registration.RegisterBrokerBody
    if not header.compressed:
        # 5.3.3 does not set `compressed`; its own name server cannot read such a body either.
        with pytest.raises(PeerError):
            cls.decode(command.body)
    body = cls.decode_compressed(command.body, command.version)
    topics = body.topic_config_serialize_wrapper.topic_config_table
    assert "SELF_TEST_TOPIC" in topics
    assert all(name == t.topic_name and t.read_queue_nums > 0 for name, t in topics.items())
    assert body.topic_config_serialize_wrapper.data_version.timestamp > 1_795_000_000_000
    again = compressed(body, command.version)
    assert cls.decode_compressed(again, command.version) == body


def test_capture_contains_both_forms_of_compressed_registrations() -> None:
    found = [
        f.command.version
        for f in OURS
        if f.command.code == R.REGISTER_BROKER and f.command.body[:1] == b"\x78"
    ]
    assert any(v < registration.MAPPING_VERSION for v in found)
    assert any(v >= registration.MAPPING_VERSION for v in found)


@pytest.mark.parametrize(
    "captured",
    [
        f
        for f in OURS
        if f.command.body and f.request_code in (RECORD_REPLIES if f.request else RECORD_REQUESTS)
    ],
    ids=_ids,
)
def test_decodes_records_in_bodies(captured: CapturedFrame) -> None:
    messages = decode_records(captured.command.body)
    assert messages
    for message in messages:
        assert message.msg_id == message.properties["UNIQ_KEY"]
        assert message.store_host == "127.0.0.1:33911"
        assert message.born_host.startswith("127.0.0.1:")
        assert message.topic


@pytest.mark.parametrize(
    "captured", [f for f in OURS if f.command.code == R.SEND_BATCH_MESSAGE], ids=_ids
)
def test_batch_round_trip(captured: CapturedFrame) -> None:
    items = decode_batch(captured.command.body)
    assert [item.body for item in items] in (
        [b"b0", b"b1"],
        [b"batch 0", b"batch 1", b"batch 2"],
    )
    assert all(decode_properties(item.properties)["UNIQ_KEY"] for item in items)
    assert encode_batch(items) == captured.command.body
