"""Checks records of a standalone commitlog."""

import struct
from collections.abc import Sequence

from ledgermq.broker.log.record_check import RecordCheck, StoredQueue
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.compiled import twin_in
from ledgermq.remoting.checksum import crc32
from ledgermq.remoting.message.record import (
    MAGIC_V1,
    MAGIC_V2,
    MAX_TOPIC_V1_BYTES,
    RecordError,
    peek_record,
)
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.override import override

# With IPv4 hosts: size, magic, CRC of the body, queue id, queue offset, physical offset, system
# flag, length of the body.
_HEAD = struct.Struct(">iIIi4xqqi44xI")
_BODY_AT = _HEAD.size
_CRC_MASK = 0x7FFFFFFF
_HOSTS_V6 = SysFlag.BORN_HOST_V6 | SysFlag.STORE_HOST_V6


@twin_in("_pulls")
def usual_records(
    data: bytes,
    start: int,
    units: Sequence[Unit],
    offsets: Sequence[int],
    queue: StoredQueue,
    magic: int,
) -> list[bytes]:
    """Return the first records that are valid and have IPv4 hosts."""
    found: list[bytes] = []
    topic, queue_id = queue
    for (physical_offset, size, _), offset in zip(units, offsets, strict=True):
        at = physical_offset - start
        if at < 0 or not _BODY_AT <= size <= len(data) - at:
            break
        its_size, its_magic, crc, its_queue_id, its_offset, its_physical, flag, body_size = (
            _HEAD.unpack_from(data, at)
        )
        record = data[at : at + size]
        topic_at = _BODY_AT + body_size
        if not (
            its_size == size
            and its_magic == magic
            and its_offset == offset
            and its_physical == physical_offset
            and its_queue_id == queue_id
            and crc32(memoryview(record)[_BODY_AT:topic_at]) & _CRC_MASK == crc
            and record.startswith(topic, topic_at)
            and not flag & _HOSTS_V6
        ):
            break
        found.append(record)
    return found


class StandaloneCheck(RecordCheck):
    """Checks magic, position, queue, queue offset, and the CRC of the body."""

    def __init__(self, topic: str, queue_id: int, end_pos: int) -> None:
        """`end_pos`: byte after the last record that consumers may read."""
        super().__init__(topic, queue_id)
        self._magic = MAGIC_V1 if len(self._topic) <= MAX_TOPIC_V1_BYTES else MAGIC_V2
        self._end_pos = end_pos

    @override
    def _usual(
        self, data: bytes, start: int, units: Sequence[Unit], offsets: Sequence[int]
    ) -> list[bytes]:
        shown = data[: max(self._end_pos - start, 0)]
        return usual_records(shown, start, units, offsets, self._queue, self._magic)

    @override
    def _is_right(self, data: bytes, at: int, unit: Unit, offset: int) -> bool:
        record = data[at : at + unit.size]
        try:
            peek = peek_record(record, check_crc=True)
        except RecordError:
            return False
        return (
            unit.size == len(record)
            and self._matches(peek, unit, offset)
            and unit.physical_offset + unit.size <= self._end_pos
        )
