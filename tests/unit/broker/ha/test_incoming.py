"""Parts of a master's log, as a slave takes them."""

from collections.abc import Callable
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledgermq.broker.ha.incoming import Bounds, IncomingLog, overlap_begin
from ledgermq.broker.ha.protocol import (
    DifferentLogError,
    PartDecoder,
    ReplicationError,
    decode_position,
    encode_part,
    encode_position,
    first_to_send,
)
from tests.unit.broker.standalone.standalone_logs import SEGMENT_BYTES, open_standalone, put
from tests.unit.remoting.messages import record


@cache
def whole_log() -> bytes:
    """A log of several files, up to its end."""
    with TemporaryDirectory() as folder:
        log, _ = open_standalone(Path(folder))
        put(log, [bytes([i]) * (i * 37 % 300) for i in range(40)])
        assert log.end_pos > 5 * SEGMENT_BYTES
        files = [log.read(base, SEGMENT_BYTES) for base in log.segments.bases]
        log.close()
    return b"".join(files)[: log.end_pos]


@cache
def ends(data: bytes) -> list[int]:
    """The positions after each record, beginning with 0."""
    log = IncomingLog(0, b"", SEGMENT_BYTES, is_new=True)
    return [0] + [at + 1 for at in range(len(data)) if log.feed(at, data[at : at + 1])]


@settings(deadline=None)
@given(st.integers(0, 40), st.integers(1, 2000))
def test_a_slave_gets_each_record_once_wherever_it_begins(has: int, size: int) -> None:
    data = whole_log()
    records = IncomingLog(0, b"", SEGMENT_BYTES, is_new=True).feed(0, data)
    own = ends(data)[has]
    begin = overlap_begin(Bounds(0, own), Bounds(0, len(data)), SEGMENT_BYTES)
    log = IncomingLog(begin, data[begin:own], SEGMENT_BYTES, is_new=False)
    found = []
    for pos in range(log.asked, len(data), size):
        found += log.feed(pos, data[pos : pos + size])
    assert log.is_compared
    before = IncomingLog(0, b"", SEGMENT_BYTES, is_new=True).feed(0, data[:own])
    assert b"".join(before + found) == b"".join(records)


def changed(at: int) -> Callable[[bytes], bytes]:
    return lambda data: data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


def test_a_slave_stops_when_its_last_bytes_differ() -> None:
    data = whole_log()
    own = ends(data)[9]
    begin = overlap_begin(Bounds(0, own), Bounds(0, len(data)), SEGMENT_BYTES)
    log = IncomingLog(begin, data[begin:own], SEGMENT_BYTES, is_new=False)
    with pytest.raises(DifferentLogError, match=r"other bytes between .* remove its store"):
        log.feed(log.asked, changed(own - 1)(data)[log.asked :])


@pytest.mark.parametrize(
    ("own", "master", "says"),
    [
        pytest.param((0, 500), (0, 499), "has 500 bytes, its master only 499", id="master lost"),
        pytest.param((0, 500), (1024, 4000), "ends at 500, and its master has removed", id="late"),
    ],
)
def test_a_slave_stops_when_no_log_continues_the_other(
    own: tuple[int, int], master: tuple[int, int], says: str
) -> None:
    with pytest.raises(DifferentLogError, match=says):
        overlap_begin(Bounds(*own), Bounds(*master), SEGMENT_BYTES)


@pytest.mark.parametrize(
    ("pos", "part", "says"),
    [
        pytest.param(7, b"x", "sent byte 7, 0 was expected", id="gap"),
        pytest.param(0, b"x" * 64, "no record begins there", id="no records"),
        pytest.param(0, changed(60)(record(body=b"")), "damaged", id="another position"),
        pytest.param(0, b"\0\0\0\x09\xcb\xd4\x31\x94", "mappedFileSizeCommitLog", id="file size"),
    ],
)
def test_slave_refuses_anything_but_the_next_records(pos: int, part: bytes, says: str) -> None:
    log = IncomingLog(0, b"", SEGMENT_BYTES, is_new=True)
    with pytest.raises(ReplicationError, match=says):
        log.feed(pos, part)


def test_parts_are_cut_out_of_any_bytes() -> None:
    sent = [(0, b"abc"), (3, b""), (3, b"d" * 100)]
    stream = b"".join(encode_part(*part) for part in sent)
    decoder = PartDecoder()
    assert [p for i in range(len(stream)) for p in decoder.feed(stream[i : i + 1])] == sent


@pytest.mark.parametrize("head", [(-1).to_bytes(12, signed=True), bytes(8) + b"\x7f\0\0\0"])
def test_bytes_of_another_protocol_are_refused(head: bytes) -> None:
    with pytest.raises(ReplicationError, match="this is no master"):
        list(PartDecoder().feed(head))


@pytest.mark.parametrize(
    ("asked", "first"), [(0, 1024), (1024, 1024), (3000, 3000), (1023, None), (3001, None)]
)
def test_first_position_that_a_master_sends(asked: int, first: int | None) -> None:
    if first is None:
        with pytest.raises(ReplicationError, match=str(asked)):
            first_to_send(asked, 1024, 3000)
    else:
        assert first_to_send(asked, 1024, 3000) == first


def test_a_negative_position_is_refused() -> None:
    assert decode_position(encode_position(1 << 40)) == 1 << 40
    with pytest.raises(ReplicationError, match="no slave"):
        decode_position(encode_position(-1))
