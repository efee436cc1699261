# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `proxy/schema/wire.py`, and of `encode_usual` in `proxy/popped.py`.

messaging.proto has the field numbers.
"""

from hashlib import md5

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.string cimport memcmp

from ._bytes cimport int32_t, int64_t, load32, load64, uint8_t
from ._checksum cimport crc32
from ._protobuf cimport MAX_HEAD_BYTES, put_bytes, put_number, wrap
from ._record cimport (
    BODY_AT, BODY_SIZE_AT, BORN_HOST_AT, BORN_TIME_AT, COMPRESSED, CRC_AT, HOST_BYTES,
    PHYSICAL_OFFSET_AT, RECONSUME_TIMES_AT, STORE_HOST_AT, Record, is_v4, read_record,
)

# Set by `twin_in`.
Encoded = PopHandle = Receipt = decode_properties = host_text = reserved = None

cdef enum:
    OK = 20000
    NORMAL = 1
    FIFO = 2
    PLAIN = 1
    MD5 = 2
    # Room for the numbers of a response, and for the tags and lengths of its nested messages.
    FIXED_BYTES = 40 * MAX_HEAD_BYTES

# The properties of transactions, delays, priorities, dead letters, and of Java's retries.
cdef tuple UNUSUAL = (
    "TRAN_MSG", "TIMER_DELIVER_MS", "DELAY", "_SYS_MSG_PRIORITY_", "DLQ_ORIGIN_TOPIC", "POP_CK"
)
# Makes a named tuple without running Python code.
cdef object new_tuple = tuple.__new__


cdef Py_ssize_t _room(str text) except -1:
    """Return the bytes that a text needs as a field of a nested message."""
    cdef Py_ssize_t size = 0
    PyUnicode_AsUTF8AndSize(text, &size)
    return size + 2 * MAX_HEAD_BYTES


cdef uint8_t *_allocate(Py_ssize_t size) except NULL:
    cdef uint8_t *start = <uint8_t *>PyMem_Malloc(FIXED_BYTES + size)
    if start == NULL:
        raise MemoryError
    return start


cdef bytes _take(uint8_t *start, uint8_t *end):
    """Return the bytes that were written into a buffer, and free it."""
    try:
        return PyBytes_FromStringAndSize(<char *>start, end - start)
    finally:
        PyMem_Free(start)


cdef uint8_t *_put_text(uint8_t *q, int number, str text) noexcept:
    """Write a text. Call `_room` first: only that call can fail to encode it as UTF-8."""
    cdef Py_ssize_t size = 0
    cdef const char *data = PyUnicode_AsUTF8AndSize(text, &size)
    return put_bytes(q, number, data, size)


cdef uint8_t *_put_time(uint8_t *q, int number, int64_t ms) noexcept:
    return wrap(q, put_number(put_number(q, 1, ms // 1000), 2, ms % 1000 * 1_000_000), number)


cdef uint8_t *_put_sent(uint8_t *q) noexcept:
    return wrap(q, put_bytes(put_number(q, 1, OK), 2, b"SEND_OK", 7), 1)


def sent(str message_id not None, int64_t offset):
    cdef uint8_t *start = _allocate(_room(message_id))
    cdef uint8_t *entry = _put_sent(start)
    cdef uint8_t *q = put_number(_put_text(_put_sent(entry), 2, message_id), 4, offset)
    return _take(start, wrap(entry, q, 2))


def acknowledged(str message_id not None, str handle not None):
    cdef uint8_t *start = _allocate(_room(message_id) + _room(handle))
    cdef uint8_t *entry = wrap(start, put_number(start, 1, OK), 1)
    cdef uint8_t *q = _put_text(_put_text(entry, 1, message_id), 2, handle)
    return _take(start, wrap(entry, wrap(q, put_number(q, 1, OK), 3), 2))


def delivered_at(int64_t ms):
    cdef uint8_t start[4 * MAX_HEAD_BYTES]
    return start[:_put_time(start, 3, ms) - start]


cdef bytes _encode_message(
    const uint8_t *p, Record *record, dict properties, str topic, str handle,
    int64_t attempt, int64_t invisible_ms,
):
    """Return the `ReceiveMessageResponse` with the record at `p`."""
    cdef bytes body = p[BODY_AT:BODY_AT + load32(p + BODY_SIZE_AT)]
    cdef str digest = md5(body, usedforsecurity=False).hexdigest().upper()
    cdef str tag = properties.get("TAGS", ""), message_id = properties["UNIQ_KEY"]
    cdef str group = properties.get("__SHARDINGKEY", ""), trace = properties.get("TRACE_CONTEXT", "")
    cdef str store_host = host_text(p[STORE_HOST_AT:STORE_HOST_AT + HOST_BYTES])
    cdef str born_host = properties.get("__BORNHOST") or host_text(p[BORN_HOST_AT:BORN_HOST_AT + HOST_BYTES])
    cdef list keys = properties["KEYS"].split() if "KEYS" in properties else []
    cdef list own = [(name, value) for name, value in properties.items() if name not in reserved]
    cdef Py_ssize_t room = len(body)
    for text in (topic, tag, message_id, digest, store_host, born_host, group, trace, handle):
        room += _room(text)
    for text in keys:
        room += _room(text)
    for name, value in own:
        room += _room(name) + _room(value)
    cdef uint8_t *start = _allocate(room)
    cdef uint8_t *q = wrap(start, _put_text(start, 2, topic), 1)
    for name, value in own:
        q = wrap(q, _put_text(_put_text(q, 1, name), 2, value), 2)
    cdef uint8_t *system = q
    if tag:
        q = _put_text(q, 1, tag)
    for text in keys:
        q = _put_text(q, 2, text)
    q = _put_text(q, 3, message_id)
    q = wrap(q, _put_text(put_number(q, 1, MD5), 2, digest), 4)
    q = put_number(put_number(q, 5, PLAIN), 6, FIFO if group else NORMAL)
    q = _put_text(_put_time(q, 7, <int64_t>load64(p + BORN_TIME_AT)), 8, born_host)
    q = _put_text(_put_time(q, 9, record.store_ms), 10, store_host)
    q = put_number(put_number(_put_text(q, 12, handle), 13, record.queue_id), 14, record.queue_offset)
    q = put_number(_put_time(q, 15, invisible_ms), 16, attempt)
    if group:
        q = _put_text(q, 17, group)
    if trace:
        q = _put_text(q, 18, trace)
    return _take(start, wrap(start, put_bytes(wrap(system, q, 3), 4, <char *>body, len(body)), 2))


cdef bint _read_plain(const uint8_t *p, const uint8_t *end, Record *record) except -1:
    """Return whether an intact record with IPv4 hosts and an uncompressed body begins at `p`."""
    return (
        end - p >= BODY_AT
        and load32(p) <= end - p
        and read_record(p, load32(p), record)
        and is_v4(p, record)
        and not record.sys_flag & COMPRESSED
        and crc32(0, p + BODY_AT, load32(p + BODY_SIZE_AT)) & 0x7FFFFFFF == load32(p + CRC_AT)
        and <int64_t>load64(p + BORN_TIME_AT) >= 0
        and record.store_ms >= 0
        and record.topic[:record.topic_bytes].isascii()
    )


def encode_usual(bytes records not None, pop, dict starts not None, header, str broker_name, wanted):
    cdef const uint8_t *p = records
    cdef const uint8_t *end = p + len(records)
    cdef Record record
    cdef dict properties
    cdef list responses = [], handles = [], receipts = []
    cdef int64_t position, attempt, attempts = wanted.attempts, invisible_ms = header.invisible_time
    cdef bint is_ordered = bool(header.order)
    cdef str topic = header.topic, retry, start, text
    group, wants = header.consumer_group, wanted.wants
    pop_time, invisible_time, revive_id = pop.pop_time, pop.invisible_time, pop.revive_qid
    cdef str times = f"{pop_time} {invisible_time} {revive_id}"
    while p != end:
        if invisible_ms < 0 or not _read_plain(p, end, &record):
            return None
        properties = decode_properties(record.properties[:record.properties_bytes])
        retry = "1" if record.topic_bytes >= 7 and memcmp(record.topic, b"%RETRY%", 7) == 0 else "0"
        queue_id, offset = <object>record.queue_id, <object>record.queue_offset
        start = starts.get((retry, queue_id))
        attempt = 1 if is_ordered else 1 + <int64_t><int32_t>load32(p + RECONSUME_TIMES_AT)
        if start is None or not 0 < attempt <= attempts or "UNIQ_KEY" not in properties:
            return None
        for name in UNUSUAL:
            if name in properties:
                return None
        if wants is not None and not wants(properties.get("TAGS", "")):
            return None
        position = <int64_t>load64(p + PHYSICAL_OFFSET_AT)
        text = f"{start} {times} {retry} {broker_name} {record.queue_id} {record.queue_offset} {position}"
        fields = start, pop_time, invisible_time, revive_id, retry, broker_name, queue_id, offset
        receipts.append(new_tuple(Receipt, (group, topic, new_tuple(PopHandle, fields), position)))
        handles.append(text)
        responses.append(_encode_message(p, &record, properties, topic, text, attempt, invisible_ms))
        p += load32(p)
    return Encoded(responses, handles, receipts)
