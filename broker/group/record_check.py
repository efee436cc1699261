"""Checks records of a group's log by the entry header before each of them."""

import struct
from collections.abc import Sequence
from typing import override

from ledgermq.base.checksum import crc32
from ledgermq.base.errors import PeerError
from ledgermq.broker.log.record_check import RecordCheck
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.compiled import twin_in
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import MAGIC_V1, peek_record
from ledgermq.remoting.message.types import SysFlag

# Magic, size, index, pos, CRC and length of the body.
_ENTRY_HEAD = struct.Struct(">iiq8xq8xIi")
# With IPv4 hosts: size, magic, queue id, queue offset, physical offset, system flag, length of the
# message's body.
_RECORD_HEAD = struct.Struct(">II4xi4xqqi44xI")
_BODY_AT = _RECORD_HEAD.size
_HOSTS_V6 = SysFlag.BORN_HOST_V6 | SysFlag.STORE_HOST_V6


@twin_in("_pulls")
def count_usual_entries(
    heads: bytes,
    records: bytes,
    units: Sequence[Unit],
    offsets: Sequence[int],
    queue: tuple[bytes, int],
    last_index: int,
) -> tuple[int, int]:
    """Count the first intact records with IPv4 hosts, a short topic and a CRC in their entry.

    Also return their size in bytes. `queue` is topic and queue id.
    """
    count = at = 0
    topic, queue_id = queue
    for (physical_offset, size, _), offset in zip(units, offsets, strict=True):
        head_at = count * entry.HEADER_BYTES
        if head_at + entry.HEADER_BYTES > len(heads) or not _BODY_AT <= size <= len(records) - at:
            break
        record = records[at : at + size]
        magic, entry_size, index, pos, crc, length = _ENTRY_HEAD.unpack_from(heads, head_at)
        its_size, its_magic, its_queue_id, its_offset, its_physical, flag, body_size = (
            _RECORD_HEAD.unpack_from(record)
        )
        topic_at = _BODY_AT + body_size + 1
        if not (
            its_size == size == length
            and its_magic == MAGIC_V1
            and its_offset == offset
            and its_physical == physical_offset
            and pos == physical_offset - entry.HEADER_BYTES
            and entry_size == size + entry.HEADER_BYTES
            and magic == entry.MAGIC
            and its_queue_id == queue_id
            and index <= last_index
            and crc32(record) == crc
            and record.startswith(topic, topic_at)
            and record[topic_at - 1] == len(topic)
            and not flag & _HOSTS_V6
        ):
            break
        count, at = count + 1, at + size
    return count, at


class GroupCheck(RecordCheck):
    """Checks records against their entries; its limit is the index of the last visible entry."""

    head_bytes = entry.HEADER_BYTES
    count_usual = staticmethod(count_usual_entries)

    @override
    def _is_intact(self, head: bytes, record: bytes, unit: Unit, offset: int) -> bool:
        try:
            header = entry.decode(head)
            # Java writes no CRC of the entry; the record has one of its body.
            peek = peek_record(record, check_crc=header.body_crc == 0)
        except PeerError:
            return False
        return (
            header.pos == unit.physical_offset - entry.HEADER_BYTES
            and header.log_index <= self.limit
            and header.body_crc in (0, crc32(record))
            and header.body_len == unit.size
            and self._matches(peek, unit, offset)
        )
