"""Messages of gRPC clients: what is refused, and what comes back from a broker's record."""

import gzip

import pytest

from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.calls.transactions import TransactionId
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.messages import delivered, outgoing
from ledgermq.proxy.receipts import Receipt
from ledgermq.proxy.status import Rejection
from ledgermq.remoting.message import MessageExt, decode_properties

from .endpoint import message

NOW_MS = 1_800_000_000_000
CONFIG = ProxyConfig(max_message_size=1000, max_user_property_size=100, user_property_max_num=3)


@pytest.mark.parametrize(
    ("code", "fields"),
    [
        (40002, {"topic": "a b"}),
        (40004, {"tag": " "}),
        (40004, {"tag": "a|b"}),
        (40005, {"keys": ["a", "b\n"]}),
        (40006, {"message_group": "g" * 64}),
        (40006, {"message_group": " "}),
        (40005, {"keys": ["a", " "]}),
        (40002, {"topic": "TBW102"}),
        (40002, {"topic": "rmq_sys_example"}),
        (40007, {"properties": {"UNIQ_KEY": "x"}}),
        (40007, {"properties": {"a": "x\x01y"}}),
        (40009, {"message_id": ""}),
        (40012, {"due_ms": NOW_MS + 25 * 3_600_000}),
        (41301, {"body": bytes(1001)}),
        (41302, {"body": b""}),
        (43101, {"properties": {"a": "x" * 100}}),
        (43101, {"properties": dict.fromkeys("abcd", "x")}),
        (40000, {"body": b"no gzip", "body_encoding": 2}),
        (40000, {"body": gzip.compress(b"body")[:-1], "body_encoding": 2}),
        (40000, {"body": gzip.compress(b"body") + b"garbage", "body_encoding": 2}),
        (41301, {"body": gzip.compress(bytes(600)) * 2, "body_encoding": 2}),
        (40000, {"body_encoding": 3}),
        (40020, {"kind": 5}),
        (50100, {"kind": 7}),
    ],
)
def test_refuses(code, fields):
    with pytest.raises(Rejection) as refused:
        outgoing(message(**{"topic": "T", "message_id": "id", **fields}), CONFIG, NOW_MS)
    assert refused.value.code == code


def stored(out):
    """The message as a consumer decodes it."""
    properties = decode_properties(out.properties)
    return MessageExt(
        out.topic, 1, 7, 999, 100, out.body, properties.get("TAGS", ""),
        properties.get("KEYS", "").split(), properties, 0, 0, 1, 2, "1.2.3.4:5", "1.2.3.4:6", 2, 0,
        properties["UNIQ_KEY"], "",
    )  # fmt: skip


def test_what_was_sent_is_delivered():
    sent = message(
        "T", gzip.compress(b"body"), kind=3, due_ms=NOW_MS, tag="t", keys=["a", "b"],
        body_encoding=2, message_id="id", born_host="here", properties={"x": "y", "z": "ü"},
    )  # fmt: skip
    got = delivered(stored(outgoing(sent, CONFIG, NOW_MS)), handle="h")
    system = got.system_properties
    assert {p.key: p.value for p in got.user_properties} == {"x": "y", "z": "ü"}
    assert (got.body, got.topic.name, system.message_type) == (b"body", "T", 3)
    assert (system.tag, list(system.keys), system.message_id) == ("t", ["a", "b"], "id")
    assert (system.delivery_attempt, system.receipt_handle) == (3, "h")
    assert (system.born_host, system.delivery_timestamp.seconds) == ("here", NOW_MS // 1000)
    # MD5 in capital letters: clients disagree about other digests.
    assert system.body_digest.checksum == "841A2D689AD86BD1611447453C22C6FC"


@pytest.mark.parametrize("priority", [0, 9])
def test_priority_is_delivered_as_it_was_sent(priority):
    sent = message("T", kind=6, priority=priority)
    got = delivered(stored(outgoing(sent, CONFIG, NOW_MS)))
    system = got.system_properties
    assert (system.message_type, system.HasField("priority")) == (6, True)
    assert (system.priority, list(got.user_properties)) == (priority, [])


@pytest.mark.parametrize("priority", [-1, 1 << 31])
def test_priority_out_of_range_is_rejected(priority):
    with pytest.raises(Rejection, match=f"priority {priority}; use 0 to"):
        outgoing(message("T", kind=6, priority=priority), CONFIG, NOW_MS)


def test_all_members_of_a_gzip_body_are_stored():
    sent = message(
        "T", gzip.compress(b"one") + gzip.compress(b"two"), body_encoding=2, message_id="id"
    )
    assert outgoing(sent, CONFIG, NOW_MS).body == b"onetwo"


def test_an_empty_tag_key_or_message_group_means_none():
    out = outgoing(message("T", tag="", keys=["", "k"], message_group=""), CONFIG, NOW_MS)
    system = delivered(stored(out)).system_properties
    assert not system.HasField("tag")
    assert not system.HasField("message_group")
    assert list(system.keys) == ["k"]


def test_an_error_does_not_repeat_a_huge_name():
    with pytest.raises(Rejection, match="is blank") as refused:
        outgoing(message("T", tag="|" * 1_000_000), CONFIG, NOW_MS)
    assert len(str(refused.value)) < 1000


def test_a_message_group_has_the_queue_that_the_java_proxy_chooses():
    queues = tuple(MessageQueue("T", "b", i) for i in range(7))
    route = TopicRoute("T", {}, queues, queues)
    expected = {"order-0": 0, "order-1": 3, "order-4": 6, "é": 6, "订单": 1, "x" * 60: 1, "Z": 3}
    assert {group: route.queue_of_group(group).queue_id for group in expected} == expected


def test_ids_for_clients_are_read_again():
    transaction = TransactionId("RaftNode00", 5, 600, "id")
    assert TransactionId.parse(transaction.text()) == transaction
    receipt = Receipt.parse("G", "T", "0 1 2 3 1 RaftNode00 4 5 600")
    assert receipt.text() == "0 1 2 3 1 RaftNode00 4 5 600"
    assert receipt.handle.stored_topic("G", "T") == "%RETRY%G_T"
