# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of the loops of a pull: from the units of a queue to checked records.

They are in `consume_queue.py` and `pulls.py` of `broker/queues/`, and in `record_check.py` of both
engines.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.string cimport memcmp

from ._bytes cimport int32_t, int64_t, load32, load64, uint8_t, uint32_t
from ._checksum cimport crc32
from ._entry cimport (
    ENTRY_HEADER_BYTES, entry_index, entry_pos, entry_size, has_intact_body, is_whole_entry,
)

cdef enum:
    UNIT_BYTES = 20
    MAX_GAP_BYTES = 64 << 10
    # Of a record with IPv4 hosts.
    BODY_AT = 88
    HOSTS_V6 = 0x30

# Makes a named tuple without a call of Python code.
cdef object _new_tuple = tuple.__new__
# Set by `twin_in`.
Unit = None


def unpack_units(bytes data not None):
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data)
    cdef const uint8_t *end = p + PyBytes_GET_SIZE(data)
    cdef list units = []
    if (end - p) % UNIT_BYTES:
        raise ValueError(f"{end - p} bytes are no whole units")
    while p < end:
        fields = <int64_t>load64(p), <int32_t>load32(p + 8), <int64_t>load64(p + 12)
        units.append(_new_tuple(Unit, fields))
        p += UNIT_BYTES
    return units


def group_for_reading(list units not None, int64_t segment_bytes):
    cdef list runs = [], run = None
    cdef int64_t offset, size, last_offset = -1, last_size = 0
    if segment_bytes < 1:
        raise ValueError(f"files of {segment_bytes} bytes")
    for unit in units:
        offset, size = unit[0], unit[1]
        if not (
            offset >= 0
            and last_offset >= 0
            and offset // segment_bytes == last_offset // segment_bytes
            and 0 <= offset - last_offset - last_size <= MAX_GAP_BYTES
        ):
            run = []
            runs.append(run)
        run.append(unit)
        last_offset, last_size = offset, size
    return runs


cdef const uint8_t *_find(
    bytes data, int64_t start, unit, int64_t offset, tuple queue, int64_t head_bytes
) except? NULL:
    """Return where the record of a unit is in `data`, with `head_bytes` before it.

    NULL: it is not there in full, has IPv6 hosts, or is not that message of that queue.
    """
    cdef bytes topic
    cdef int32_t queue_id
    cdef int64_t physical_offset = unit[0], size = unit[1], at, body_bytes
    cdef const uint8_t *p
    topic, queue_id = queue
    if topic is None or not 0 <= start <= physical_offset:
        return NULL
    at = physical_offset - start
    if at < head_bytes or size < BODY_AT or size > PyBytes_GET_SIZE(data) - at:
        return NULL
    p = <const uint8_t *>PyBytes_AS_STRING(data) + at
    body_bytes = load32(p + BODY_AT - 4)
    if (
        load32(p) != size
        or <int32_t>load32(p + 12) != queue_id
        or <int64_t>load64(p + 20) != offset
        or <int64_t>load64(p + 28) != physical_offset
        or load32(p + 36) & HOSTS_V6
        or BODY_AT + body_bytes + PyBytes_GET_SIZE(topic) > size
        or memcmp(p + BODY_AT + body_bytes, PyBytes_AS_STRING(topic), PyBytes_GET_SIZE(topic))
    ):
        return NULL
    return p


def usual_entry_records(
    bytes data not None, int64_t start, units, offsets, tuple queue not None, int64_t last_index
):
    cdef list found = []
    cdef const uint8_t *p
    cdef const uint8_t *head
    cdef int64_t size
    for unit, offset in zip(units, offsets):
        p = _find(data, start, unit, offset, queue, ENTRY_HEADER_BYTES)
        if p == NULL:
            break
        head, size = p - ENTRY_HEADER_BYTES, load32(p)
        if (
            not is_whole_entry(head, ENTRY_HEADER_BYTES + size)
            or entry_size(head) != ENTRY_HEADER_BYTES + size
            or entry_index(head) > last_index
            or entry_pos(head) != <int64_t>load64(p + 28) - ENTRY_HEADER_BYTES
            or not has_intact_body(head)
        ):
            break
        found.append(p[:size])
    return found


def usual_records(
    bytes data not None, int64_t start, units, offsets, tuple queue not None, uint32_t magic
):
    cdef list found = []
    cdef const uint8_t *p
    for unit, offset in zip(units, offsets):
        p = _find(data, start, unit, offset, queue, 0)
        if p == NULL or load32(p + 4) != magic:
            break
        if load32(p + 8) != crc32(0, p + BODY_AT, load32(p + BODY_AT - 4)) & 0x7FFFFFFF:
            break
        found.append(p[:load32(p)])
    return found
