# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of the loops of a pull: decoding the units of a queue, and checking their records.

They are in `broker/queues/consume_queue.py`, `broker/log/recent.py`, and in `record_check.py` of
both engines.
"""

from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.string cimport memcmp

from ._bytes cimport int32_t, int64_t, load32, load64, uint8_t, uint32_t
from ._checksum cimport crc32
from ._entry cimport (
    ENTRY_HEADER_BYTES, entry_index, entry_pos, entry_size, is_whole_entry, matches_body_crc,
)
from ._record cimport PHYSICAL_OFFSET_AT, fails_checksum

cdef enum:
    UNIT_BYTES = 20
    # Offset of the body in a record with IPv4 hosts.
    BODY_AT = 88
    HOSTS_V6 = 0x30

cdef uint32_t MAGIC_V1 = 0xDAA320A7
# Creates a named tuple without calling Python code.
cdef object _new_tuple = tuple.__new__
# Set by `twin_in`.
Unit = StorageError = TOGETHER_BYTES = None


def unpack_units(bytes data not None):
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data)
    if PyBytes_GET_SIZE(data) % UNIT_BYTES:
        raise ValueError(f"{len(data)} bytes are not a whole number of units")
    return _unpack(p, p + PyBytes_GET_SIZE(data))


cdef list _unpack(const uint8_t *p, const uint8_t *end):
    cdef list units = []
    while p < end:
        fields = <int64_t>load64(p), <int32_t>load32(p + 8), <int64_t>load64(p + 12)
        units.append(_new_tuple(Unit, fields))
        p += UNIT_BYTES
    return units


cdef list _read_units(queue, int64_t offset, int64_t count):
    """`ConsumeQueue.read_nowait`, which is called only for units that are in a file."""
    cdef int64_t start = offset - <int64_t>queue._flushed
    cdef bytearray tail = <bytearray?>queue._tail
    cdef const uint8_t *p = <const uint8_t *>PyByteArray_AS_STRING(tail)
    cdef bint is_kept = offset >= <int64_t>queue.min_offset and not queue.dropped
    if is_kept and 0 <= start <= len(tail) // UNIT_BYTES - count:
        return _unpack(p + start * UNIT_BYTES, p + (start + count) * UNIT_BYTES)
    try:
        return queue.read_nowait(offset, count)
    except StorageError:
        return None


def select_units(list pulls not None, list queues not None, size_t at, limits, list left not None):
    cdef int64_t count, max_count, max_bytes, offset, wanted, size, total = 0
    cdef list units, selected = [], all_units = []
    count, max_count, max_bytes = limits
    while at < <size_t>min(len(pulls), len(queues)) and total <= <int64_t>TOGETHER_BYTES:
        pull, queue = pulls[at], queues[at]
        at += 1
        offset, size = pull[1], 0
        wanted = 0 if offset < 0 else min(count, <int64_t>queue.max_offset - offset)
        units = _read_units(queue, offset, wanted) if 0 < wanted <= max_count else None
        for unit in units or ():
            size += <int64_t>unit[1]
        if units and len(units) == wanted and size <= max_bytes:
            selected.append((pull, queue, units, size))
            all_units += units
            total += size
        else:
            left.append(pull)
    return at, selected, all_units


def split_records(selected, bytes heads not None, bytes records not None, check_of, left):
    cdef int64_t offset, size, count, n, head_at = 0, at = 0
    cdef list found = []
    # The checks of a topic differ only in their queue ids.
    check = check_of(0)
    count_usual, topic, limit = check.count_usual, check.topic, check.limit
    cdef int64_t head_bytes = check.head_bytes
    for pull, queue, units, size in selected:
        queue_id, offset, count = pull[0], pull[1], len(units)
        offsets = [offset + n for n in range(count)]
        head, body = heads[head_at : head_at + head_bytes * count], records[at : at + size]
        usual = count_usual(head, body, units, offsets, (topic, queue_id), limit)[0]
        if usual == count or check_of(queue_id).passes(head, body, units, offsets):
            found.append((pull, offset + count, queue.min_offset, queue.max_offset, body))
        else:
            left.append(pull)
        head_at, at = head_at + head_bytes * count, at + size
    return found


cdef const uint8_t *_find(
    bytes records, int64_t at, unit, int64_t offset, tuple queue
) except? NULL:
    """Return the record at byte `at` if it is the one of `unit`, `queue` and queue offset `offset`.

    NULL also if it is incomplete, or has IPv6 hosts or a long topic.
    """
    cdef bytes topic
    cdef int32_t queue_id
    cdef int64_t physical_offset = unit[0], size = unit[1], body_end
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(records) + at
    topic, queue_id = queue
    if topic is None or not BODY_AT <= size <= len(records) - at:
        return NULL
    body_end = BODY_AT + <int64_t>load32(p + BODY_AT - 4)
    if (
        load32(p) != size
        or load32(p + 4) != MAGIC_V1
        or <int32_t>load32(p + 12) != queue_id
        or <int64_t>load64(p + 20) != offset
        or <int64_t>load64(p + PHYSICAL_OFFSET_AT) != physical_offset
        or load32(p + 36) & HOSTS_V6
        or body_end + 1 + len(topic) > size
        or p[body_end] != len(topic)
        or memcmp(p + body_end + 1, PyBytes_AS_STRING(topic), len(topic))
    ):
        return NULL
    return p


def count_usual_entries(
    bytes heads not None,
    bytes records not None,
    units,
    offsets,
    tuple queue not None,
    int64_t last_index,
):
    cdef const uint8_t *head = <const uint8_t *>PyBytes_AS_STRING(heads)
    cdef const uint8_t *p
    cdef int64_t count = 0, at = 0, size
    while count < len(units) and (count + 1) * ENTRY_HEADER_BYTES <= len(heads):
        p = _find(records, at, units[count], offsets[count], queue)
        if p == NULL:
            break
        size = load32(p)
        if (
            not is_whole_entry(head, ENTRY_HEADER_BYTES + size)
            or entry_size(head) != ENTRY_HEADER_BYTES + size
            or entry_index(head) > last_index
            or entry_pos(head) != <int64_t>load64(p + PHYSICAL_OFFSET_AT) - ENTRY_HEADER_BYTES
            or not matches_body_crc(head, p)
        ):
            break
        head += ENTRY_HEADER_BYTES
        count += 1
        at += size
    return count, at


def count_usual_records(
    _heads, bytes records not None, units, offsets, tuple queue not None, int64_t end_pos
):
    cdef const uint8_t *p
    cdef int64_t count = 0, at = 0
    while count < len(units):
        p = _find(records, at, units[count], offsets[count], queue)
        if p == NULL or <int64_t>load64(p + PHYSICAL_OFFSET_AT) > end_pos - <int64_t>load32(p):
            break
        if load32(p + 8) != crc32(0, p + BODY_AT, load32(p + BODY_AT - 4)) & 0x7FFFFFFF:
            break
        if fails_checksum(p, load32(p)):
            break
        count += 1
        at += load32(p)
    return count, at
