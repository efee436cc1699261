# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `encode_record` in `remoting/message/record.py`, of `encode_records`,
`complete_records`, `sealed` and `is_damaged` in `broker/log/`, and the record parser of the other twins."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memchr, memcmp, memcpy

from ._bytes cimport (
    int32_t, int64_t, load16, load32, load64, store16, store32, store64, uint8_t, uint32_t,
    uint64_t,
)
from ._checksum cimport crc32

cdef enum:
    # The fields from the size to the born time, which precede the born host.
    HEAD_BYTES = 48
    # The store time, between the two hosts.
    TIME_BYTES = 8
    # Reconsume times, prepared transaction offset and body size, which follow the store host.
    TAIL_BYTES = 16
    BORN_HOST_V6 = 0x10
    STORE_HOST_V6 = 0x20
    MAX_TOPIC_V1_BYTES = 0x7F
    MAX_BYTES = 0x7FFF
    # The two parts of a checksum's value.
    PLACE_DIGITS = 16
    CRC_DIGITS = 8

# Set by `twin_in`.
too_long = out_of_range = None

cdef uint32_t MAGIC_V1 = 0xDAA320A7
cdef uint32_t MAGIC_V2 = 0xDAA320AB


cdef bint read_record(const uint8_t *p, int64_t size, Record *record) noexcept nogil:
    cdef uint32_t magic
    cdef int64_t at, body_bytes, prefix
    # The smallest record has empty topic, body and properties, and IPv4 hosts.
    if size < HEAD_BYTES + TIME_BYTES + 16 + TAIL_BYTES + 3 or load32(p) != size:
        return False
    magic = load32(p + 4)
    if magic != MAGIC_V1 and magic != MAGIC_V2:
        return False
    prefix = 1 if magic == MAGIC_V1 else 2
    record.queue_id = <int32_t>load32(p + 12)
    record.queue_offset = <int64_t>load64(p + 20)
    record.sys_flag = <int32_t>load32(p + 36)
    at = HEAD_BYTES + (20 if record.sys_flag & BORN_HOST_V6 else 8)
    record.store_ms = <int64_t>load64(p + at)
    at += TIME_BYTES + (20 if record.sys_flag & STORE_HOST_V6 else 8) + TAIL_BYTES
    if at + prefix + 2 > size:
        return False
    body_bytes = <int32_t>load32(p + at - 4)
    if body_bytes < 0 or at + body_bytes + prefix + 2 > size:
        return False
    at += body_bytes
    record.topic_bytes = p[at] if prefix == 1 else load16(p + at)
    at += prefix
    if at + record.topic_bytes + 2 > size:
        return False
    record.topic = p + at
    at += record.topic_bytes
    record.properties_bytes = load16(p + at)
    record.properties = p + at + 2
    return at + 2 + record.properties_bytes == size


cdef Value last_value(Record *record, const char *name, uint32_t name_bytes, bint filled) noexcept nogil:
    cdef const uint8_t *p = record.properties
    cdef const uint8_t *end = p + record.properties_bytes
    cdef const uint8_t *stop
    cdef Value found
    found.start, found.size = NULL, 0
    while p < end:
        stop = <const uint8_t *>memchr(p, 2, end - p)
        if stop == NULL:
            stop = end
        if stop - p >= name_bytes and memcmp(p, name, name_bytes) == 0:
            if not filled or stop - p > name_bytes:
                found.start, found.size = p + name_bytes, <uint32_t>(stop - p - name_bytes)
        p = stop + 1
    return found


cdef uint32_t java_hash(
    const uint8_t *text, uint32_t size, uint32_t value, bint *is_ascii
) noexcept nogil:
    cdef uint32_t n
    for n in range(size):
        if text[n] >= 0x80:
            is_ascii[0] = False
        value = 31 * value + text[n]
    return value


cdef inline uint8_t *_put_hex(uint8_t *q, uint32_t value) noexcept nogil:
    """Write 8 digits: spread the nibbles to bytes, and move those from 10 on to the letters."""
    cdef uint64_t n = value
    n = (n | n << 16) & 0x0000FFFF0000FFFFULL
    n = (n | n << 8) & 0x00FF00FF00FF00FFULL
    n = (n | n << 4) & 0x0F0F0F0F0F0F0F0FULL
    n += 0x3030303030303030ULL + 39 * ((n + 0x0606060606060606ULL) >> 4 & 0x0101010101010101ULL)
    return store64(q, n)


cdef inline bint _put_value(const uint8_t *p, int64_t size, uint8_t *q) noexcept nogil:
    """Write the right value of a record's checksum; return False if it does not end with one."""
    cdef int64_t at = size - CHECKSUM_BYTES, born_extra, body_at, body_end
    cdef uint64_t place
    if at <= BODY_AT or not is_checksum(p + at):
        return False
    born_extra = 12 if load32(p + 36) & BORN_HOST_V6 else 0
    body_at = BODY_AT + born_extra + (12 if load32(p + 36) & STORE_HOST_V6 else 0)
    body_end = body_at + load32(p + body_at - 4)
    if body_end >= at:
        return False
    place = load64(p + PHYSICAL_OFFSET_AT) << 16 | load16(p + STORE_HOST_AT + born_extra - 2)
    q = _put_hex(_put_hex(q, <uint32_t>(place >> 32)), <uint32_t>place)
    _put_hex(q, crc32(crc32(0, p, body_at), p + body_end, at - body_end))
    return True


cdef void seal(uint8_t *p, int64_t size) noexcept nogil:
    if _put_value(p, size, p + size - CHECKSUM_BYTES + CHECKSUM_NAME_BYTES):
        p[size - 1] = 2


cdef bint fails_checksum(const uint8_t *p, int64_t size) noexcept nogil:
    cdef uint8_t right[PLACE_DIGITS + CRC_DIGITS]
    cdef const uint8_t *stored = p + size - CHECKSUM_BYTES + CHECKSUM_NAME_BYTES
    return (
        _put_value(p, size, right)
        and memcmp(stored, right, PLACE_DIGITS) == 0
        and memcmp(stored + PLACE_DIGITS, right + PLACE_DIGITS, CRC_DIGITS) != 0
    )


def sealed(bytes record not None):
    cdef Py_ssize_t size = PyBytes_GET_SIZE(record)
    cdef bytes made = PyBytes_FromStringAndSize(PyBytes_AS_STRING(record), size)
    seal(<uint8_t *>PyBytes_AS_STRING(made), size)
    return made


def is_damaged(bytes record not None):
    return fails_checksum(<const uint8_t *>PyBytes_AS_STRING(record), PyBytes_GET_SIZE(record))


def encode_record(
    *,
    bytes topic not None,
    queue_id,
    flag,
    queue_offset,
    physical_offset,
    sys_flag,
    born_timestamp_ms,
    bytes born_host not None,
    store_timestamp_ms,
    bytes store_host not None,
    reconsume_times,
    prepared_transaction_offset,
    bytes body not None,
    bytes properties not None,
):
    return _encode(
        topic, queue_id, flag, queue_offset, physical_offset, sys_flag, born_timestamp_ms,
        born_host, store_timestamp_ms, store_host, reconsume_times, prepared_transaction_offset,
        body, properties,
    )


def encode_records(
    messages,
    topics,
    queue_offsets,
    offsets,
    int64_t store_timestamp_ms,
    bytes store_host not None,
):
    cdef list made = []
    for m, topic, queue_offset, offset in zip(
        messages, topics, queue_offsets, offsets, strict=True
    ):
        made.append(_encode(
            topic, m.queue_id, m.flag, queue_offset, offset, m.sys_flag, m.born_timestamp_ms,
            m.born_host, store_timestamp_ms, store_host, m.reconsume_times,
            m.prepared_transaction_offset, m.body, m.properties,
        ))
    return made


def complete_records(drafts, queue_offsets, offsets, int64_t store_ms):
    cdef list made = []
    cdef bytes draft, record
    cdef int64_t queue_offset, offset
    cdef Py_ssize_t size
    cdef uint8_t *q
    for draft, queue_offset, offset in zip(drafts, queue_offsets, offsets, strict=True):
        size = len(draft)
        if size < HEAD_BYTES + 20 + TIME_BYTES:
            raise ValueError(f"{size} bytes are no record")
        record = PyBytes_FromStringAndSize(PyBytes_AS_STRING(draft), size)
        q = <uint8_t *>PyBytes_AS_STRING(record)
        store64(store64(q + 20, queue_offset), offset)
        store64(q + HEAD_BYTES + (20 if load32(q + 36) & BORN_HOST_V6 else 8), store_ms)
        made.append(record)
    return made


cdef bytes _encode(
    bytes topic,
    queue_id,
    flag,
    queue_offset,
    physical_offset,
    sys_flag,
    born_timestamp_ms,
    bytes born_host,
    store_timestamp_ms,
    bytes store_host,
    reconsume_times,
    prepared_transaction_offset,
    bytes body,
    bytes properties,
):
    if topic is None or born_host is None or store_host is None:
        raise TypeError("a record's topic and hosts are bytes")
    if body is None or properties is None:
        raise TypeError("a record's body and properties are bytes")
    cdef Py_ssize_t topic_bytes = PyBytes_GET_SIZE(topic)
    cdef Py_ssize_t properties_bytes = PyBytes_GET_SIZE(properties)
    cdef Py_ssize_t body_bytes = PyBytes_GET_SIZE(body)
    cdef Py_ssize_t born_bytes = PyBytes_GET_SIZE(born_host)
    cdef Py_ssize_t store_bytes = PyBytes_GET_SIZE(store_host)
    cdef Py_ssize_t prefix = 1 if topic_bytes <= MAX_TOPIC_V1_BYTES else 2
    cdef Py_ssize_t size
    cdef bytes made
    cdef uint8_t *q
    cdef const uint8_t *text = <const uint8_t *>PyBytes_AS_STRING(body)
    cdef int32_t flags
    if properties_bytes > MAX_BYTES or topic_bytes > MAX_BYTES:
        raise too_long(topic_bytes, properties_bytes)
    size = HEAD_BYTES + born_bytes + TIME_BYTES + store_bytes + TAIL_BYTES
    size += body_bytes + prefix + topic_bytes + 2 + properties_bytes
    if size > 0xFFFFFFFF or body_bytes > 0x7FFFFFFF:
        raise out_of_range(f"{size} bytes")
    made = PyBytes_FromStringAndSize(NULL, size)
    q = <uint8_t *>PyBytes_AS_STRING(made)
    try:
        flags = <int32_t>(sys_flag & ~(BORN_HOST_V6 | STORE_HOST_V6))
        if born_bytes == 20:
            flags |= BORN_HOST_V6
        if store_bytes == 20:
            flags |= STORE_HOST_V6
        q = store32(q, <uint32_t>size)
        q = store32(q, MAGIC_V1 if prefix == 1 else MAGIC_V2)
        q = store32(q, crc32(0, text, body_bytes) & 0x7FFFFFFF)
        q = store32(q, <uint32_t><int32_t>queue_id)
        q = store32(q, <uint32_t><int32_t>flag)
        q = store64(q, <int64_t>queue_offset)
        q = store64(q, <int64_t>physical_offset)
        q = store32(q, <uint32_t>flags)
        q = store64(q, <int64_t>born_timestamp_ms)
        memcpy(q, PyBytes_AS_STRING(born_host), born_bytes)
        q = store64(q + born_bytes, <int64_t>store_timestamp_ms)
        memcpy(q, PyBytes_AS_STRING(store_host), store_bytes)
        q = store32(q + store_bytes, <uint32_t><int32_t>reconsume_times)
        q = store64(q, <int64_t>prepared_transaction_offset)
    except OverflowError as e:
        raise out_of_range(str(e)) from e
    q = store32(q, <uint32_t>body_bytes)
    memcpy(q, text, body_bytes)
    q += body_bytes
    if prefix == 1:
        q[0] = <uint8_t>topic_bytes
        q += 1
    else:
        q = store16(q, <unsigned short>topic_bytes)
    memcpy(q, PyBytes_AS_STRING(topic), topic_bytes)
    q = store16(q + topic_bytes, <unsigned short>properties_bytes)
    memcpy(q, PyBytes_AS_STRING(properties), properties_bytes)
    return made
