"""Size and store time from the first bytes of a record."""

from typing import Any

import pytest

from ledgermq.broker.log.record_head import HEAD_BYTES, size_of, store_time_ms
from ledgermq.broker.standalone.scan import blank
from ledgermq.remoting.message import pack_host
from tests.unit.remoting.messages import record


def made(pos: int, **fields: Any) -> bytes:
    return record(physical_offset=pos, **fields)


def test_size_of_record_from_first_bytes() -> None:
    one = made(0)
    assert size_of(one) == len(one)
    assert size_of(one[:36]) == len(one)
    for none in (b"", one[:35], bytes(50), blank(50) + bytes(50), b"\0\0\0\x10" + one[4:]):
        assert size_of(none) == 0


@pytest.mark.parametrize("host", [pack_host("127.0.0.1:48026"), pack_host("[::1]:10911")])
def test_store_time_from_first_bytes(host: bytes) -> None:
    data = made(0, store_timestamp_ms=1234567, born_host=host)
    assert store_time_ms(data[:HEAD_BYTES]) == 1234567
    assert store_time_ms(bytes(HEAD_BYTES)) is None
    assert store_time_ms(b"") is None
    assert store_time_ms(made(0, store_timestamp_ms=0)) is None
