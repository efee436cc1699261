"""The twins of batched pulls return the same as their pure functions."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.base.errors import StorageError
from ledgermq.broker.log.recent import select_units, split_records
from ledgermq.broker.queues.consume_queue import ConsumeQueue, Unit, pack_unit
from ledgermq.broker.requests.pull import batch_frames
from ledgermq.broker.requests.pull.batch_frames import read_batch, read_pull
from ledgermq.broker.requests.pull.response import encode_found
from ledgermq.broker.standalone.record_check import StandaloneCheck
from ledgermq.remoting.message.record import encode_record
from tests.support.fuzz import scaled

from .test_twins import CUT, FLIPS, I32, I64, fields, pair_of, same, spoiled

pytestmark = pytest.mark.compiled

HEADER = (
    '{"code":11,"extFields":{"queueId":"<0>","maxMsgNums":"32","Signature":"<4>","sysFlag":"7",'
    '"commitOffset":"<2>","topic":"T","queueOffset":"<1>","consumerGroup":"G"},"opaque":<3>}'
)
# Each makes a field look like another one, or hides it from a simple search.
ODD_HEADERS = st.sampled_from([
    ("", ""), ('"<0>"', "<0>"), ('"<1>"', "<1>e1"), ('"<1>"', '"<1>.0"'), (":<3>", ':"<3>"'),
    (":<3>", " : <3> "), (":<3>", "\t:<3>"), ("<3>}", "<3>}\n"), ('"<4>"', "null"),
    ('"commitOffset":"<2>",', ""), (',"opaque":<3>', ""), ('"topic"', '"opaque":<2>,"topic"'),
    ('"topic"', '"queueId":"1","topic"'), ('"topic"', '"queue\\u0049d":"1","topic"'),
    ('"commitOffset":"<2>"', '"x":{"commitOffset":"<2>"}'), ('"T"', '"queueId"'),
    ('"code"', '"queueId":"<2>","code"'), ('"T"', '"T\\",\\"queueId\\":\\"<2>"'),
])  # fmt: skip
NUMBER = st.integers(0, 9).map(str)
VALUE = NUMBER | I64.map(str) | st.sampled_from(["", "-0", "01", "1.5", " 1", "a=", '"', "\x01"])
VALUES = st.tuples(*[NUMBER] * 5) | st.tuples(*[NUMBER | VALUE] * 5)


def frame_of(header: str, values) -> bytes:
    for n, value in enumerate(values):
        header = header.replace(f"<{n}>", str(value))
    return len(header).to_bytes(4) + header.encode()


@scaled(1500)
@given(ODD_HEADERS, st.lists(VALUES, min_size=1, max_size=4), FLIPS, CUT)
def test_read_batch_returns_the_same(change, rows, flips, cut) -> None:
    frames = [frame_of(HEADER.replace(*change), values) for values in [(1, 2, 3, 4, 5), *rows]]
    first = read_pull(frames[0])
    assert first is not None
    for batch in (frames, [frames[0], spoiled(frames[1], flips, cut)]):
        same(read_batch, first, batch, 9, None, "")
        same(read_batch, first, batch, 9, lambda _, frame: sum(frame) % 3, "")


def test_usual_pulls_are_not_decoded_one_by_one(monkeypatch) -> None:
    rows = [(0, 7, 7, 99, "a+/="), (1, 123456, -1, 100, "b"), (2, 0, 0, -5, "c")]
    frames = [frame_of(HEADER, values) for values in rows]
    first = read_pull(frames[0])
    monkeypatch.delattr(batch_frames, "read_pull")
    assert [pull[:4] for pull in read_batch(first, frames, 3, None, "")] == [r[:4] for r in rows]


PULL = st.tuples(st.integers(0, 3), st.integers(0, 1 << 40), I64, I32, st.just(b""))
FOUND = st.tuples(PULL, st.integers(0, 1 << 40), I64, I64, st.binary(max_size=9))


@scaled(200)
@given(st.lists(FOUND, max_size=5), st.integers(0, 2), st.integers(0, 20))
def test_encode_found_returns_the_same(found, at, max_bytes) -> None:
    same(encode_found, b'{"opaque":%d,"next":"%d","min":"%d","max":"%d"}', found, at, max_bytes)


def both(chosen, *args):
    """Compare the results, and the pulls that are left; return both."""
    left = [], []
    pure, twin = (f(*args, its_left) for f, its_left in zip(pair_of(chosen), left, strict=True))
    assert (twin, left[1]) == (pure, left[0])
    return twin, left[1]


def unreadable(*_):
    raise StorageError("damaged")


@scaled(300)
@given(
    st.lists(st.integers(-1, 12) | I64, max_size=5),
    st.tuples(st.integers(-1, 5), st.integers(0, 5), st.sampled_from([200_000, 1 << 20])),
    st.sampled_from([lambda *_: None, lambda _, size, __: bytes(size), unreadable]),
    st.integers(0, 8),
    st.booleans(),
)
def test_select_units_returns_the_same(offsets, limits, read_cached, first, dropped) -> None:
    files = SimpleNamespace(segment_bytes=6000, read_cached=read_cached)
    tail = b"".join(pack_unit(n, 100_000 + n, 0) for n in range(6))
    queue = ConsumeQueue("", files, first, 10, tail)
    queue.dropped = dropped
    pulls = [(0, offset, 0, n, b"") for n, offset in enumerate(offsets)]
    both(select_units, pulls, [queue] * len(pulls), 0, limits)


@scaled(200)
@given(st.lists(fields(), min_size=1, max_size=4), FLIPS, CUT)
def test_split_records_returns_the_same(many, flips, cut) -> None:
    queue, selected, records = SimpleNamespace(min_offset=1, max_offset=9), [], b""
    for n, values in enumerate(many):
        place = {"queue_id": n, "queue_offset": 5, "physical_offset": len(records), "topic": b"T"}
        record = encode_record(**values | place)
        selected.append(
            ((n, 5, 0, n, b""), queue, [Unit(len(records), len(record), 0)], len(record))
        )
        records += record

    def check_of(queue_id):
        return StandaloneCheck("T", queue_id, len(records))

    found, left = both(split_records, selected, b"", records, check_of)
    assert (b"".join(one[4] for one in found), left) == (records, [])
    both(split_records, selected, b"", spoiled(records, flips, cut), check_of)
