# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `proxy/schema/wire.py`, and of `encode_usual` in `proxy/popped.py`.

messaging.proto has the field numbers.
"""

from hashlib import md5

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.string cimport memchr, memcmp, memset

from ._bytes cimport Text, equals, int32_t, int64_t, load32, load64, uint8_t
from ._checksum cimport crc32
from ._protobuf cimport MAX_HEAD_BYTES, put_bytes, put_number, wrap
from ._record cimport (
    BODY_AT, BODY_SIZE_AT, BORN_HOST_AT, BORN_TIME_AT, COMPRESSED, CRC_AT, HOST_BYTES,
    PHYSICAL_OFFSET_AT, RECONSUME_TIMES_AT, STORE_HOST_AT, Record, is_v4, read_record,
)

# Set by `twin_in`.
Encoded = PopHandle = Receipt = host_text = reserved = None

cdef enum:
    OK = 20000
    NORMAL = 1
    FIFO = 2
    PLAIN = 1
    MD5 = 2
    # Room for the numbers, the digest and the born host of a response, and for tags and lengths.
    FIXED_BYTES = 60 * MAX_HEAD_BYTES
    # A property or a key takes at most so many times its size in the record.
    PROPERTY_GROWTH = 3
    NAME_END = 1
    VALUE_END = 2

# The properties of a record that a response has fields for; a missing one has the size 0.
cdef struct Known:
    Text tag, keys, message_id, group, trace, born_host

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


cdef uint8_t *_put_checked(uint8_t *q, int number, str text) except NULL:
    """Write a text for which there is room, and which `_room` has not seen."""
    _room(text)
    return _put_text(q, number, text)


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


cdef inline str _text(Text text):
    return text.start[:text.size].decode() if text.size else ""


cdef inline uint8_t *_put_if_set(uint8_t *q, int number, Text text) noexcept:
    return put_bytes(q, number, text.start, text.size) if text.size else q


cdef Text *_place_of(Text name, Known *known) noexcept:
    return (
        &known.message_id if equals(name, b"UNIQ_KEY")
        else &known.born_host if equals(name, b"__BORNHOST")
        else &known.tag if equals(name, b"TAGS")
        else &known.keys if equals(name, b"KEYS")
        else &known.group if equals(name, b"__SHARDINGKEY")
        else &known.trace if equals(name, b"TRACE_CONTEXT")
        else NULL
    )


cdef bint _is_unusual(Text name) noexcept:
    """Whether it is a property of transactions, delays, priorities, dead letters or Java's retries."""
    return (
        equals(name, b"TRAN_MSG") or equals(name, b"TIMER_DELIVER_MS") or equals(name, b"DELAY")
        or equals(name, b"_SYS_MSG_PRIORITY_") or equals(name, b"DLQ_ORIGIN_TOPIC")
        or equals(name, b"POP_CK")
    )


cdef uint8_t *_put_own(uint8_t *q, const Record *record, Known *known) except? NULL:
    """Write the user's properties, and find the known ones; NULL if one is unusual or repeated."""
    cdef const uint8_t *p = record.properties
    cdef const uint8_t *end = p + record.properties_bytes
    cdef const uint8_t *middle
    cdef const uint8_t *following
    cdef Text name, value
    cdef Text *place
    cdef set own = None
    memset(known, 0, sizeof(Known))
    while p < end:
        following = <const uint8_t *>memchr(p, VALUE_END, end - p) or end
        middle = <const uint8_t *>memchr(p, NAME_END, following - p) or p
        name, value = Text(p, middle - p), Text(middle + 1, following - middle - 1)
        p = following + 1
        if name.size == 0 or value.size <= 0:
            continue
        if _is_unusual(name):
            return NULL
        place = _place_of(name, known)
        if place != NULL:
            place[0] = value
            continue
        text = _text(name)
        if text not in reserved:
            own = own or set()
            if text in own:
                return NULL
            own.add(text)
            q = wrap(q, _put_if_set(_put_if_set(q, 1, name), 2, value), 2)
    return q


cdef uint8_t *_put_digest(uint8_t *q, bytes body) except NULL:
    cdef bytes digest = md5(body, usedforsecurity=False).digest()
    cdef const char *digits = b"0123456789ABCDEF"
    cdef char text[32]
    cdef int n
    for n in range(32):
        text[n] = digits[<uint8_t>digest[n >> 1] >> (0 if n & 1 else 4) & 0xF]
    return wrap(q, put_bytes(put_number(q, 1, MD5), 2, text, 32), 4)


cdef bytes _encode_message(
    const uint8_t *p, Record *record, str topic, str handle, int64_t attempt, int64_t invisible_ms,
    wants,
):
    """Return the `ReceiveMessageResponse` with the record at `p`; None: unusual or not wanted."""
    cdef bytes body = p[BODY_AT:BODY_AT + load32(p + BODY_SIZE_AT)]
    cdef str store_host = host_text(p[STORE_HOST_AT:STORE_HOST_AT + HOST_BYTES]), text
    cdef Py_ssize_t room = len(body) + PROPERTY_GROWTH * record.properties_bytes
    cdef uint8_t *start = _allocate(room + _room(topic) + _room(handle) + _room(store_host))
    cdef uint8_t *system
    cdef uint8_t *q
    cdef Known known
    try:
        q = system = _put_own(wrap(start, _put_text(start, 2, topic), 1), record, &known)
        if q == NULL or known.message_id.size == 0 or not (wants is None or wants(_text(known.tag))):
            return None
        q = _put_if_set(q, 1, known.tag)
        for text in _text(known.keys).split(" ") if known.keys.size else ():
            if text:
                q = _put_checked(q, 2, text)
        q = _put_digest(_put_if_set(q, 3, known.message_id), body)
        q = put_number(put_number(q, 5, PLAIN), 6, FIFO if known.group.size else NORMAL)
        q = _put_if_set(_put_time(q, 7, <int64_t>load64(p + BORN_TIME_AT)), 8, known.born_host)
        if known.born_host.size == 0:
            q = _put_checked(q, 8, host_text(p[BORN_HOST_AT:BORN_HOST_AT + HOST_BYTES]))
        q = _put_text(_put_time(q, 9, record.store_ms), 10, store_host)
        q = put_number(put_number(_put_text(q, 12, handle), 13, record.queue_id), 14, record.queue_offset)
        q = put_number(_put_time(q, 15, invisible_ms), 16, attempt)
        q = _put_if_set(_put_if_set(q, 17, known.group), 18, known.trace)
        q = wrap(start, put_bytes(wrap(system, q, 3), 4, <char *>body, len(body)), 2)
        return start[:q - start]
    finally:
        PyMem_Free(start)


cdef bint _is_utf8(const uint8_t *start, Py_ssize_t size) except -1:
    try:
        start[:size].decode()
    except UnicodeDecodeError:
        return False
    return True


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
        and _is_utf8(record.properties, record.properties_bytes)
    )


def encode_usual(bytes records not None, pop, dict starts not None, header, str broker_name, wanted):
    cdef const uint8_t *p = records
    cdef const uint8_t *end = p + len(records)
    cdef Record record
    cdef bytes response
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
        retry = "1" if record.topic_bytes >= 7 and memcmp(record.topic, b"%RETRY%", 7) == 0 else "0"
        queue_id, offset = <object>record.queue_id, <object>record.queue_offset
        start = starts.get((retry, queue_id))
        attempt = 1 if is_ordered else 1 + <int64_t><int32_t>load32(p + RECONSUME_TIMES_AT)
        if start is None or not 0 < attempt <= attempts:
            return None
        position = <int64_t>load64(p + PHYSICAL_OFFSET_AT)
        text = f"{start} {times} {retry} {broker_name} {record.queue_id} {record.queue_offset} {position}"
        response = _encode_message(p, &record, topic, text, attempt, invisible_ms, wants)
        if response is None:
            return None
        fields = start, pop_time, invisible_time, revive_id, retry, broker_name, queue_id, offset
        receipts.append(new_tuple(Receipt, (group, topic, new_tuple(PopHandle, fields), position)))
        handles.append(text)
        responses.append(response)
        p += load32(p)
    return Encoded(responses, handles, receipts)
