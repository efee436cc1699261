"""`read_batches`: messages grouped by queue, up to an entry that needs a closer look."""

import pytest

from ledgermq.broker.queues.consume_queue import pack_unit
from ledgermq.broker.queues.queue_batches import QueueBatch, read_batches
from ledgermq.broker.queues.tags_codes import TagsCodes
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.properties import java_hash
from ledgermq.remoting.message.record import encode_record
from ledgermq.remoting.names import INTERNAL_TOPIC

ROLLBACK = 0xC


def record(topic: str, queue_id: int, offset: int, *, sys_flag: int = 0, ms: int = 5) -> bytes:
    return encode_record(
        topic=topic.encode(),
        queue_id=queue_id,
        flag=0,
        queue_offset=offset,
        physical_offset=0,
        sys_flag=sys_flag,
        born_timestamp_ms=1,
        born_host=bytes(8),
        store_timestamp_ms=ms,
        store_host=bytes(20),
        reconsume_times=0,
        prepared_transaction_offset=0,
        body=b"b" * offset,
        properties=f"TAGS\x01tag{queue_id}\x02".encode(),
    )


def chunk(records: list[bytes], indexes: list[int] | None = None) -> bytes:
    """Entries with indexes from 7 on and terms 3, 3, 4, 4, 5 …; the first is at byte 1000."""
    data = b""
    for n, body in enumerate(records):
        index = indexes[n] if indexes else 7 + n
        data += entry.encode(index, 3 + n // 2, 1000 + len(data), body, 0)[0] + body
    return data


def test_read_batches_groups_messages_by_queue() -> None:
    records = [
        record("T", 0, 4, ms=9), record("U", 0, 0, ms=30), record("T", 0, 5, ms=10),
        record("T", 1, 8, ms=11), record("U", 0, 1, ms=12),
    ]  # fmt: skip
    data = chunk(records)
    found = read_batches(data, 0, 7, TagsCodes())
    assert found is not None
    batches, end = found
    assert end == len(data)
    assert (batches.log_index, batches.term, batches.store_ms, batches.end_pos) == (
        11,
        5,
        30,
        1000 + len(data),
    )
    codes = [java_hash("tag0"), java_hash("tag1")]
    at = [1000 + 48 + sum(48 + len(r) for r in records[:n]) for n in range(5)]
    unit = [pack_unit(at[n], len(records[n]), codes[n == 3]) for n in range(5)]
    assert batches.by_queue == {
        ("T", 0): QueueBatch(7, 4, unit[0] + unit[2], [codes[0]] * 2),
        ("U", 0): QueueBatch(8, 0, unit[1] + unit[4], [codes[0]] * 2),
        ("T", 1): QueueBatch(10, 8, unit[3], [codes[1]]),
    }


@pytest.mark.parametrize(
    "third",
    [
        pytest.param(record(INTERNAL_TOPIC, 0, 0), id="a change of the metadata"),
        pytest.param(record("T", 0, 2, sys_flag=ROLLBACK), id="in no queue"),
        pytest.param(record("T", 0, 3), id="not the next of its queue"),
        pytest.param(record("T", 0, 1), id="an offset twice"),
        pytest.param(record("T", 0, 2) + b"more", id="shorter than its entry"),
        pytest.param(record("T", 0, 2)[:-1], id="longer than its entry"),
        pytest.param(
            record("T", 0, 2).replace(b"\x01T", b"\x01\xff", 1), id="a topic that is not UTF-8"
        ),
        pytest.param(b"no record", id="no record"),
    ],
)
def test_read_batches_ends_before_an_entry_that_needs_a_closer_look(third: bytes) -> None:
    before = [record("T", 0, 0), record("T", 0, 1)]
    data = chunk([*before, third, record("T", 0, 2)])
    found = read_batches(data, 0, 7, TagsCodes())
    assert found is not None
    batches, end = found
    assert end == len(chunk(before))
    assert (batches.log_index, batches.term) == (8, 3)
    assert len(batches.by_queue["T", 0].tags_codes) == 2


@pytest.mark.parametrize("indexes", [[7, 8, 10], [7, 8, 8]])
def test_read_batches_ends_before_a_wrong_index(indexes: list[int]) -> None:
    records = [record("T", 0, n) for n in range(3)]
    found = read_batches(chunk(records, indexes), 0, 7, TagsCodes())
    assert found is not None
    assert found[0].log_index == 8


def test_read_batches_returns_none_if_the_first_entry_is_not_a_message() -> None:
    data = chunk([record(INTERNAL_TOPIC, 0, 0), record("T", 0, 0)])
    assert read_batches(data, 0, 7, TagsCodes()) is None
    assert read_batches(data, len(data), 9, TagsCodes()) is None
    assert read_batches(data, entry.decode(data).size, 7, TagsCodes()) is None
    found = read_batches(data, entry.decode(data).size, 8, TagsCodes())
    assert found is not None
    assert found[1] == len(data)


def test_read_batches_ends_before_an_incomplete_entry() -> None:
    data = chunk([record("T", 0, 0), record("T", 0, 1)])
    found = read_batches(data[:-1], 0, 7, TagsCodes())
    assert found is not None
    assert found[0].log_index == 7
