"""Checking and encoding of messages."""

import sys
import zlib
from array import array
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple

from ledgermq.client.errors import ClientError, InvalidArgument
from ledgermq.client.outgoing import (
    COMPRESS_FROM_BYTES,
    MAX_BODY_BYTES,
    MessageSeries,
    check_compression,
    check_group,
    check_topic,
    compress_outgoing,
    make_message,
    prepare,
    with_delay,
)
from ledgermq.remoting.message import Message, decode_properties

NEW_YEAR = datetime(2027, 1, 1, tzinfo=UTC)


def compressed(body, compress=True):
    compress_outgoing(out := prepare(Message("T", body), "i"), compress, may_repeat=True)
    return out


def made(topic="T", body=b"x", **kwargs):
    arguments = {"tag": None, "keys": None, "properties": None, "delay_level": 0} | kwargs
    return make_message(topic, body, **arguments)


def outcome(call):
    try:
        return astuple(call())
    except ClientError as e:
        return type(e), str(e)


_TEXTS = st.sampled_from(["", "a", "ä b", "a\x01", "\x02", "\ud800", "\n", "k" * 40_000, 5])
_BODIES = st.sampled_from([b"x", b"", "x", "", "ä", "\ud800", bytearray(b"x"), 5])


@given(st.sampled_from(["T", "", "a b", ["T"]]), _BODIES, _TEXTS, _TEXTS)
def test_a_plain_message_is_prepared_like_any_other(topic, body, tag, key):
    plain = Message(topic, body, tag, key=key)
    # An empty property is not sent, but it needs the general path.
    other = replace(plain, properties={"p": ""})
    assert outcome(lambda: prepare(plain, "id")) == outcome(lambda: prepare(other, "id"))


class TestMakeMessage:
    def test_builds_a_message_from_parts(self):
        m = made("T", b"hi", tag="A", keys=["k1", "k2"], properties={"p": "v"}, delay_level=3)
        assert m == Message("T", b"hi", "A", ["k1", "k2"], {"p": "v"}, 0, 3)

    def test_text_becomes_utf8(self):
        assert made(body="你好").body == "你好".encode()

    def test_bytearray_is_copied(self):
        body = bytearray(b"ab")
        m = made(body=body)
        body[0] = 0
        assert m.body == b"ab"

    def test_single_key_may_be_a_str(self):
        assert made(keys="order-7").keys == ["order-7"]

    @pytest.mark.parametrize(
        ("delay", "deliver_at", "properties"),
        [
            (0, None, {"p": "v"}),
            (10, None, {"p": "v", "TIMER_DELAY_MS": "10000"}),
            (0.0004, None, {"p": "v", "TIMER_DELAY_MS": "1"}),
            (0, 1_800_000_000_500, {"p": "v", "TIMER_DELIVER_MS": "1800000000500"}),
            (
                0,
                datetime(2027, 1, 15, 8, tzinfo=UTC),
                {"p": "v", "TIMER_DELIVER_MS": "1800000000000"},
            ),
        ],
    )
    def test_delay_is_a_property(self, delay, deliver_at, properties):
        assert with_delay({"p": "v"}, delay, deliver_at) == properties

    @pytest.mark.parametrize(("delay", "deliver_at"), [(-1, None), (1, 1_800_000_000)])
    def test_rejects_a_delay_that_cannot_be(self, delay, deliver_at):
        with pytest.raises(InvalidArgument):
            with_delay(None, delay, deliver_at)

    def test_accepts_a_message(self):
        whole = Message("T", b"hi", tag="A")
        assert made(whole, None) is whole
        assert made("ignored", whole) is whole

    @pytest.mark.parametrize(
        "extra", [{"tag": "A"}, {"keys": "k"}, {"properties": {"a": "b"}}, {"delay_level": 1}]
    )
    def test_rejects_a_message_with_extra_parts(self, extra):
        with pytest.raises(InvalidArgument, match="beside a Message"):
            made(Message("T", b"hi"), None, **extra)

    @pytest.mark.parametrize("body", [5, True, {1: 2}, {"x": 1}, [1, 2], 1.5], ids=repr)
    def test_rejects_a_body_of_another_type(self, body):
        with pytest.raises(TypeError, match=f"type {type(body).__name__}") as caught:
            made(body=body)
        assert isinstance(caught.value, ClientError)

    def test_accepts_bytes_like_bodies(self):
        assert made(body=memoryview(b"ab")).body == b"ab"
        assert made(body=array("B", [1, 2])).body == b"\x01\x02"

    def test_rejects_a_missing_body(self):
        with pytest.raises(InvalidArgument, match="without a body"):
            made(body=None)


class TestPrepare:
    def test_encodes_properties(self):
        m = Message("T", b"x", tag="A", keys=["k1", "k2"], properties={"p": "v"}, delay_level=3)
        assert decode_properties(prepare(m, "ID1").properties) == {
            "TAGS": "A",
            "KEYS": "k1 k2",
            "DELAY": "3",
            "UNIQ_KEY": "ID1",
            "WAIT": "true",
            "p": "v",
        }

    def test_plain_message_has_id_and_wait_only(self):
        out = prepare(Message("T", b"x"), "ID1")
        assert decode_properties(out.properties) == {"UNIQ_KEY": "ID1", "WAIT": "true"}
        assert (out.topic, out.body, out.sys_flag, out.flag, out.msg_id) == ("T", b"x", 0, 0, "ID1")

    def test_keeps_the_flag(self):
        assert prepare(Message("T", b"x", flag=9), "i").flag == 9

    def test_does_not_compress_small_bodies(self):
        body = b"x" * (COMPRESS_FROM_BYTES - 1)
        assert compressed(body).body == body

    def test_compresses_large_bodies_and_sets_the_flag(self):
        body = b"x" * COMPRESS_FROM_BYTES
        out = compressed(body)
        assert zlib.decompress(out.body) == body
        assert out.sys_flag == 0x301

    @pytest.mark.parametrize(
        ("kind", "words"), [("gzip", 'Give True, False, "zlib"'), ("lz4", r"ledgermq\[lz4\]")]
    )
    def test_impossible_compression_is_refused(self, kind, words, monkeypatch):
        monkeypatch.setitem(sys.modules, "lz4.frame", None)
        with pytest.raises(InvalidArgument, match=words):
            check_compression(kind)

    def test_compression_can_be_disabled(self):
        body = b"x" * COMPRESS_FROM_BYTES
        out = compressed(body, False)
        assert (out.body, out.sys_flag) == (body, 0)

    @pytest.mark.parametrize(
        ("message", "words"),
        [
            pytest.param(Message("T", b""), "empty body", id="no body"),
            pytest.param(
                Message("T", b"x" * (MAX_BODY_BYTES + 1)), "over the limit", id="body too large"
            ),
            pytest.param(Message("a b", b"x"), "not a valid topic name", id="topic"),
            pytest.param(Message("T", 5), "type int", id="body of the wrong type"),
            pytest.param(Message("T", "\udce9"), "UTF-8 cannot", id="text that is none"),
            pytest.param(Message("T", b"x", tag=5), "is not a str", id="tag of the wrong type"),
            pytest.param(
                Message("T", b"x", properties={"n": 1}), r"with str\(", id="number as property"
            ),
            pytest.param(
                Message("T", b"x", properties={"UNIQ_KEY": "1"}), "UNIQ_KEY", id="reserved name"
            ),
            pytest.param(
                Message("T", b"x", properties={"TAGS": "1"}),
                "matching argument",
                id="tag as name",
            ),
            pytest.param(
                Message("T", b"x", properties={"a": "b\x02c"}), "separate", id="separator in value"
            ),
            pytest.param(
                # As os.listdir returns a file name that is not UTF-8.
                Message("T", b"x", keys=["caf\udce9.txt"]),
                "UTF-8 cannot",
                id="lone surrogate",
            ),
            pytest.param(Message("T", b"x", tag="a\x01"), "separate", id="separator in tag"),
            pytest.param(Message("T", b"x", keys=["a b"]), "space", id="space in key"),
            pytest.param(Message("T", b"x", keys=[""]), "space", id="empty key"),
            pytest.param(
                Message("T", b"x", properties={"a": "y" * 32768}), "over the limit", id="too long"
            ),
            pytest.param(
                Message("T", b"x", properties={"a": "汉" * 11000}),
                "over the limit",
                id="too long in UTF-8",
            ),
        ],
    )
    def test_rejects_messages_that_brokers_refuse(self, message, words):
        with pytest.raises(InvalidArgument, match=words):
            prepare(message, "i")

    def test_accepts_properties_just_below_the_limit(self):
        prepare(Message("T", b"x", properties={"a": "汉" * 10900}), "i")


def series(topic="T", **kwargs):
    arguments = {"tag": None, "keys": None, "properties": None} | kwargs
    return MessageSeries(topic, **arguments)


def parts(out):
    return out.topic, out.body, out.flag, out.sys_flag, out.properties, out.msg_id


class TestSeries:
    @pytest.mark.parametrize(
        "shared",
        [
            pytest.param({}, id="nothing"),
            pytest.param({"tag": "A"}, id="tag"),
            pytest.param({"keys": "k1"}, id="a key"),
            pytest.param({"keys": ["k1", "k2"], "properties": {"p": "汉"}}, id="keys, properties"),
        ],
    )
    def test_series_encodes_messages_like_single_sends(self, shared):
        many = series(**shared)
        for number, body in enumerate([b"a", "b", b"c" * COMPRESS_FROM_BYTES, bytearray(b"d")]):
            alone = prepare(made(body=body, **shared), f"ID{number}")
            assert parts(many.prepare(body, f"ID{number}")) == parts(alone)

    def test_series_accepts_an_iterator_of_keys(self):
        many = series(keys=iter(["k1", "k2"]))
        texts = [many.prepare(b"x", "i").properties for _ in range(2)]
        assert [decode_properties(t)["KEYS"] for t in texts] == ["k1 k2"] * 2

    def test_message_in_a_series_keeps_its_own_parts(self):
        many = series(tag="A", keys="k")
        whole = Message("U", b"x", tag="own", flag=7)
        for _ in range(2):
            assert parts(many.prepare(whole, "i")) == parts(prepare(whole, "i"))
            many.prepare(b"x", "i")

    @pytest.mark.parametrize(
        "bad", [None, b"", "", b"x" * (MAX_BODY_BYTES + 1), Message("a b", b"x")]
    )
    @pytest.mark.parametrize("before", [0, 1])
    def test_series_rejects_an_invalid_body_at_any_position(self, bad, before):
        many = series()
        for _ in range(before):
            many.prepare(b"x", "i")
        with pytest.raises(InvalidArgument):
            many.prepare(bad, "i")


@pytest.mark.parametrize("name", ["T", "a-b_C%1|x", "%RETRY%g", "x" * 127])
def test_accepts_valid_topic_names(name):
    check_topic(name)


@pytest.mark.parametrize("name", ["", "a b", "中文", "a/b", "a.b", "x" * 128, "a\n"])
def test_rejects_invalid_topic_names(name):
    with pytest.raises(InvalidArgument, match="not a valid topic name"):
        check_topic(name)


@pytest.mark.parametrize("name", ["", "a b", "x" * 121])
def test_rejects_invalid_group_names(name):
    with pytest.raises(InvalidArgument, match="not a valid group name"):
        check_group(name)


def test_accepts_a_valid_group_name():
    check_group("please_rename_unique_group_name_4")
