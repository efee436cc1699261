"""Accounts, what requests need, and signatures."""

import hmac

import pytest

from ledgermq.remoting import frame
from ledgermq.remoting.acl.credentials import Credentials, hmac_key, is_signed, signature
from ledgermq.remoting.acl.file_accounts import read_account
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import request

KEYS = {"accessKey": "someone", "secretKey": "12345678"}


def test_the_signature_is_that_of_upstreams_signer() -> None:
    """HmacSHA1 of the values in the order of their names, and the body; computed by openssl."""
    fields = {"b": "TopicTest", "a": "PG", "AccessKey": "RocketMQ", "Signature": "old"}
    assert signature("12345678", fields, b"hello") == "O8UxYrKZ95W0cZTACyBxJ0IZ1kA="
    assert "12345678" not in repr(Credentials("RocketMQ", "12345678"))


def test_a_short_key_is_long_enough_for_fips_and_signs_the_same() -> None:
    assert len(hmac_key("short")) == 14
    for digest in ("sha1", "sha256"):
        assert hmac.digest(hmac_key("short"), b"x", digest) == hmac.digest(b"short", b"x", digest)


def test_a_signature_covers_fields_and_body() -> None:
    command = request(Code.QUERY_MESSAGE, {"topic": "Orders"}, b"body")
    Credentials("someone", "secret-1").sign(command)
    assert is_signed("secret-1", command.ext, command.body)
    assert not is_signed("secret-2", command.ext, command.body)
    assert not is_signed("secret-1", command.ext, b"other")
    assert not is_signed("secret-1", command.ext | {"topic": "Bills"}, command.body)
    assert not is_signed("secret-1", command.ext | {"Signature": "Ünsinn"}, command.body)
    # Clients up to 4.9.3 add this one after they have signed.
    assert is_signed("secret-1", command.ext | {"_UNIQUE_KEY_QUERY": "true"}, command.body)


def test_an_encoded_request_is_signed_in_the_same_way() -> None:
    keys = Credentials('so"meone', "secret-1")
    command = request(Code.SEND_MESSAGE_V2, {"b": "主题", "i": '"extFields":{\x01'}, b"body")
    signed = frame.decode(keys.sign_frame(frame.encode(command))[4:])
    keys.sign(command)
    assert (signed.code, signed.ext, signed.body) == (command.code, command.ext, command.body)
    assert signed.opaque == command.opaque


def test_permissions_are_those_of_the_name_else_the_default() -> None:
    account = read_account(
        KEYS | {"defaultTopicPerm": "SUB", "topicPerms": ["A=DENY", "B= SUB | PUB "], "admin": ""}
    )
    assert account.lacks([Need("Other", Perm.SUB), Need("B", Perm.PUB)]) is None
    assert account.lacks([Need("Other", Perm.PUB)]) == Need("Other", Perm.PUB)
    assert account.lacks([Need("A", Perm.SUB)]) == Need("A", Perm.SUB)
    assert account.lacks([Need.group("g")]) == Need.group("g")
    # Others' messages wait there.
    delayed = Need("SCHEDULE_TOPIC_XXXX", Perm.SUB)
    assert account.lacks([delayed]) == delayed


def test_an_administrator_with_permissions_has_only_those() -> None:
    """As in upstream."""
    restricted = read_account(KEYS | {"admin": "true", "topicPerms": ["A=SUB"]})
    assert restricted.lacks([Need("B", Perm.SUB)])
    assert not read_account(KEYS | {"admin": "true"}).lacks([Need("B", Perm.SUB)])


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ({"accessKey": "short"}, "at least 7"),
        ({"secretKey": "tiny"}, "at least 7"),
        ({"topicPerms": ["A"]}, "NAME=PUB"),
        ({"topicPerms": ["A=ALL|DENY"]}, "DENY' is no permission"),
        ({"defaultGroupPerm": "pub"}, "'pub' is no permission"),
        ({"admin": "maybe"}, "admin"),
        ({"topicPerms": "A=SUB"}, "topicPerms"),
        ({"whiteRemoteAddress": "office"}, "'office' is no address"),
    ],
)
def test_a_wrong_account_is_named_without_its_secret(lines: dict[str, str], problem: str) -> None:
    with pytest.raises(ValueError, match=problem) as error:
        read_account(KEYS | lines)
    assert KEYS["secretKey"] not in str(error.value)


HEARTBEAT = HeartbeatData(
    consumer_data_set=[
        ConsumerData(
            group_name="g",
            subscription_data_set=[SubscriptionData(topic="T"), SubscriptionData(topic="%RETRY%g")],
        )
    ]
).encode()


@pytest.mark.parametrize(
    ("code", "ext", "body", "needs"),
    [
        (Code.SEND_MESSAGE, {"topic": "T"}, b"", [Need("T", Perm.PUB)]),
        (Code.SEND_MESSAGE_V2, {"b": "T"}, b"", [Need("T", Perm.PUB)]),
        (Code.SEND_BATCH_MESSAGE, {"b": "T"}, b"", [Need("T", Perm.PUB)]),
        (Code.SEND_BATCH_MESSAGE, {"topic": "T"}, b"", [Need("T", Perm.PUB)]),
        (Code.SEND_MESSAGE_V2, {"b": "%RETRY%g", "a": "other"}, b"", [Need.group("g")]),
        (Code.SEND_MESSAGE_V2, {"b": "RMQ_SYS_TRACE_TOPIC"}, b"", []),
        (Code.SEND_REPLY_MESSAGE_V2, {"b": "c_REPLY_TOPIC"}, b"", []),
        (Code.SEND_REPLY_MESSAGE_V2, {"b": "T"}, b"", [Need("T", Perm.PUB)]),
        (Code.CONSUMER_SEND_MSG_BACK, {"originTopic": "T", "group": "g"}, b"",
         [Need.group("g")]),
        (Code.PULL_MESSAGE, {"topic": "T", "consumerGroup": "g"}, b"",
         [Need("T", Perm.SUB), Need.group("g")]),
        (Code.PULL_MESSAGE, {"topic": "%RETRY%g_T", "consumerGroup": "g"}, b"",
         [Need.group("g_T"), Need.group("g")]),
        (Code.ACK_MESSAGE, {"topic": "%RETRY%g_T", "consumerGroup": "g"}, b"",
         [Need("T", Perm.SUB), Need.group("g")]),
        (Code.PULL_MESSAGE, {}, b"", [Need("", Perm.SUB)]),
        (Code.UNREGISTER_CLIENT, {"producerGroup": "p"}, b"", []),
        (Code.HEART_BEAT, {}, HEARTBEAT, [Need.group("g"), Need("T", Perm.SUB), Need.group("g")]),
        (Code.LOCK_BATCH_MQ, {}, b'{"consumerGroup":"g"}', [Need.group("g")]),
        (Code.BATCH_ACK_MESSAGE, {}, b'{"acks":[{"c":"g","t":"T"}]}',
         [Need.group("g"), Need("T", Perm.SUB)]),
        (Code.VIEW_MESSAGE_BY_ID, {"offset": "0"}, b"", []),
    ],
)  # fmt: skip
def test_what_a_request_needs(code: int, ext: dict[str, str], body: bytes, needs: object) -> None:
    assert list(code.row.permission.needs_of(request(code, ext, body))) == needs


def test_all_is_pub_and_sub() -> None:
    def rules(perm: str) -> object:
        lines = {"defaultGroupPerm": perm, "topicPerms": [f"A={perm}"]}
        return read_account(
            {"accessKey": "booking", "secretKey": "long enough"} | lines
        ).policy.rules

    assert rules("ALL") == rules("PUB|SUB") != rules("PUB")
