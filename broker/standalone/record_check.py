"""Checks records of a standalone commitlog. No I/O."""

import struct
from collections.abc import Sequence
from typing import override

from ledgermq.base.checksum import crc32
from ledgermq.broker.log.record_check import RecordCheck
from ledgermq.broker.log.record_checksum import is_damaged
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.compiled import twin_in
from ledgermq.remoting.message.record import MAGIC_V1, RecordError, peek_record
from ledgermq.remoting.message.types import SysFlag

# With IPv4 hosts: size, magic, CRC of the body, queue id, queue offset, physical offset, system
# flag, length of the body.
_HEAD = struct.Struct(">iIIi4xqqi44xI")
_BODY_AT = _HEAD.size
_CRC_MASK = 0x7FFFFFFF
_HOSTS_V6 = SysFlag.BORN_HOST_V6 | SysFlag.STORE_HOST_V6


@twin_in("_pulls")
def count_usual_records(
    _heads: bytes,
    records: bytes,
    units: Sequence[Unit],
    offsets: Sequence[int],
    queue: tuple[bytes, int],
    end_pos: int,
) -> tuple[int, int]:
    """Count the first intact records with IPv4 hosts and a short topic.

    Also return their size in bytes. `queue` is topic and queue id.
    """
    count = at = 0
    topic, queue_id = queue
    for (physical_offset, size, _), offset in zip(units, offsets, strict=True):
        if not _BODY_AT <= size <= len(records) - at:
            break
        record = records[at : at + size]
        its_size, its_magic, crc, its_queue_id, its_offset, its_physical, flag, body_size = (
            _HEAD.unpack_from(record)
        )
        body_end = _BODY_AT + body_size
        if not (
            its_size == size
            and its_magic == MAGIC_V1
            and its_offset == offset
            and its_physical == physical_offset
            and physical_offset <= end_pos - size
            and its_queue_id == queue_id
            and crc32(memoryview(record)[_BODY_AT:body_end]) & _CRC_MASK == crc
            and record.startswith(topic, body_end + 1)
            and record[body_end] == len(topic)
            and not flag & _HOSTS_V6
            and not is_damaged(record)
        ):
            break
        count, at = count + 1, at + size
    return count, at


class StandaloneCheck(RecordCheck):
    """Checks magic, position, queue, queue offset, the CRC of the body, and the record's own.

    Its limit is the byte after the last visible record.
    """

    head_bytes = 0
    count_usual = staticmethod(count_usual_records)

    @override
    def _is_intact(self, head: bytes, record: bytes, unit: Unit, offset: int) -> bool:
        try:
            peek = peek_record(record, check_crc=True)
        except RecordError:
            return False
        is_visible = unit.physical_offset + unit.size <= self.limit
        return self._matches(peek, unit, offset) and is_visible and not is_damaged(record)
