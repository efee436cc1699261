"""The checksum of a master's record finds damage, and ignores the copies of other servers."""

from typing import Any

import pytest

from ledgermq.broker.log.record_checksum import CHECKSUM_BYTES, is_damaged, sealed, with_blank
from ledgermq.broker.log.stored_message import read_stored
from ledgermq.broker.sends.repeat_rules import client_properties
from ledgermq.remoting.message import decode_record, encode_record, peek_record

OWN = b"account\x0110001\x02"
FIELDS: dict[str, Any] = {
    "topic": b"Payments", "queue_id": 1, "flag": 0, "queue_offset": 2, "physical_offset": 4096,
    "sys_flag": 0, "born_timestamp_ms": 5, "born_host": bytes(8), "store_timestamp_ms": 0x1ABCD,
    "store_host": bytes(8), "reconsume_times": 0, "prepared_transaction_offset": 0, "body": b"body",
    "properties": with_blank(OWN),
}  # fmt: skip
RECORD = sealed(encode_record(**FIELDS))


def test_stored_bytes() -> None:
    assert RECORD.endswith(OWN + b"__LMCRC#\x01000000001000abcdac2fe8d4\x02")


@pytest.mark.parametrize("host", [bytes(8), bytes(20)])
def test_each_flipped_bit_of_topic_and_properties_is_found(host: bytes) -> None:
    record = sealed(encode_record(**FIELDS | {"born_host": host, "store_host": host}))
    assert not is_damaged(record)
    for at in range(record.index(b"Payments") - 1, len(record) - CHECKSUM_BYTES):
        for bit in range(8):
            assert is_damaged(record[:at] + bytes([record[at] ^ 1 << bit]) + record[at + 1 :])


@pytest.mark.parametrize("place", [{"physical_offset": 8192}, {"store_timestamp_ms": 0x1ABCE}])
def test_copy_by_an_older_server_is_unchecked(place: dict[str, int]) -> None:
    properties = b"RETRY_TOPIC\x01Payments\x02" + peek_record(RECORD).properties
    assert not is_damaged(encode_record(**FIELDS | place | {"properties": properties}))


def test_rocketmqs_own_value_is_unchecked() -> None:
    properties = OWN + b"__CRC32#\x011234567890\x02"
    assert not is_damaged(encode_record(**FIELDS | {"properties": properties}))


def test_copies_and_repeats_ignore_the_checksum() -> None:
    assert read_stored(RECORD).properties == OWN
    assert client_properties(peek_record(RECORD).properties) == {"account": "10001"}


def test_a_record_of_0_10_0_is_checked_and_hidden_alike() -> None:
    old = RECORD.replace(b"__LMCRC#", b"__CRC32#")
    assert not is_damaged(old)
    assert is_damaged(old.replace(b"account", b"amount_"))
    assert read_stored(old).properties == OWN
    assert client_properties(peek_record(old).properties) == {"account": "10001"}
    assert decode_record(old).properties == decode_record(RECORD).properties == {"account": "10001"}


def test_a_copy_by_0_10_0_has_both_names_and_loses_both() -> None:
    both = peek_record(RECORD).properties + with_blank(b"").replace(b"__LMCRC#", b"__CRC32#")
    copy = sealed(encode_record(**FIELDS | {"physical_offset": 8192, "properties": both}))
    assert not is_damaged(copy)
    assert is_damaged(copy.replace(b"account", b"amount_"))
    assert decode_record(copy).properties == {"account": "10001"}
    assert with_blank(both) == with_blank(OWN)
