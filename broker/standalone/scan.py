"""Finds and checks records in the bytes of a standalone commitlog. No I/O.

A record never crosses files: when it and 8 more bytes do not fit after the last one, a blank
(bytes left in the file as int32, then the magic of a blank) ends the file and the record starts the
next. Bytes that were never written are zero.

Source: docs/internals/upstream/message-format.md §1; CommitLog of RocketMQ 4.9 and 5.3.
"""

import struct
from collections.abc import Iterator
from typing import Final

from ledgermq.broker.log.record_checksum import is_damaged
from ledgermq.broker.log.record_head import MAGICS, START, size_of
from ledgermq.remoting.message.record import (
    MAGIC_BLANK,
    MIN_RECORD_BYTES,
    Buffer,
    RecordError,
    RecordPeek,
    peek_record,
)

BLANK_BYTES: Final = 8
# Size of one read when the log is scanned.
CHUNK_BYTES: Final = 1 << 20
CHANGED: Final = "its topic, its properties or its header do not match its checksum"
# The smallest unit that a disk writes whole.
_SECTOR_BYTES = 512
_BLANK = struct.Struct(">II")
_MAGIC_AT = 4

# --- positions ------------------------------------------------------------------------------------


def blank(left: int) -> bytes:
    """The blank that ends a file with `left` unused bytes."""
    return _BLANK.pack(left, MAGIC_BLANK)


def is_blank(data: Buffer) -> bool:
    """Whether `data` begins with a blank: the log continues in the next file."""
    return len(data) >= BLANK_BYTES and _BLANK.unpack_from(data)[1] == MAGIC_BLANK


def next_file(pos: int, segment_bytes: int) -> int:
    """Start of the file after the one of `pos`."""
    return pos - pos % segment_bytes + segment_bytes


def place(pos: int, record_bytes: int, segment_bytes: int) -> int:
    """Position of the next record after one that ends at `pos`."""
    left = segment_bytes - pos % segment_bytes
    return pos if record_bytes + BLANK_BYTES <= left else pos + left


# --- records --------------------------------------------------------------------------------------


def walk(data: Buffer, pos: int) -> Iterator[tuple[int, int]]:
    """(byte in `data`, size) of the complete records at the start of `data`, the log from `pos` on.

    Stops at anything else: the end of the data or of the log, an incomplete record, a blank, or a
    record with another physical offset. Checks nothing else of a record; see `check`.
    """
    at, end = 0, len(data)
    while at + START.size <= end:
        size, magic, its_pos = START.unpack_from(data, at)
        if magic not in MAGICS or its_pos != pos + at or size < MIN_RECORD_BYTES:
            return
        if at + size > end:
            return
        yield at, size
        at += size


def check(data: Buffer, pos: int, left: int) -> RecordPeek:
    """Check that `data` begins with the record that was written at `pos`.

    Args:
        data: the record; more bytes may follow.
        pos: its position in the log.
        left: bytes from `pos` to the end of the file.

    Raises:
        RecordError: there is no record, another one, or it has changed.
    """
    if not size_of(data):
        raise RecordError("no record begins there")
    peek = peek_record(data, check_crc=True)
    if peek.physical_offset != pos:
        raise RecordError(f"its physical offset is {peek.physical_offset}, not {pos}")
    if peek.size + BLANK_BYTES > left:
        raise RecordError(f"a size of {peek.size} with {left} bytes left in the file")
    if not peek.topic or b"\0" in peek.topic:
        raise RecordError(f"its topic {peek.topic!r} is not valid")
    if is_damaged(bytes(data[: peek.size])):
        raise RecordError(CHANGED)
    return peek


def lost_sector(properties: bytes, end: int) -> bool:
    """Whether a sector of the properties, which end at byte `end` of their file, is all zeros.

    A loss of power can lose the last sector of a record that was not synced. The checksum of the
    properties is there too, so no other check would notice.
    """
    if b"\0" not in properties:
        return False
    start = at = end - len(properties)
    while at < end:
        stop = min(at - at % _SECTOR_BYTES + _SECTOR_BYTES, end)
        if not any(properties[at - start : stop - start]):
            return True
        at = stop
    return False


def find_intact(data: bytes, pos: int, segment_bytes: int) -> int | None:
    """Position of the first intact record in `data`, which starts at `pos`, at any byte of it.

    An intact record after a damaged one shows that the damaged one was complete once.
    """
    found = [_find_intact(data, pos, segment_bytes, magic.to_bytes(4)) for magic in MAGICS]
    return min((place for place in found if place is not None), default=None)


def _find_intact(data: bytes, pos: int, segment_bytes: int, magic: bytes) -> int | None:
    at = data.find(magic, _MAGIC_AT)
    while at >= 0:
        start = at - _MAGIC_AT
        # The cheap check first: few other bytes contain their own position.
        if next(walk(memoryview(data)[start:], pos + start), None) is not None:
            try:
                left = segment_bytes - (pos + start) % segment_bytes
                check(memoryview(data)[start:], pos + start, left)
            except RecordError:
                pass
            else:
                return pos + start
        at = data.find(magic, at + 1)
    return None
