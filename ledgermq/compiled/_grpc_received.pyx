# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twin of `encode_received` in `proxy/messages.py`; messaging.proto has the field numbers."""

from hashlib import md5

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_AsUTF8AndSize

from ._bytes cimport int64_t, uint8_t
from ._protobuf cimport MAX_HEAD_BYTES, put_bytes, put_number, wrap

# Set by `twin_in`.
reserved = encode_unusual = None

cdef enum:
    NORMAL = 1
    FIFO = 2
    PLAIN = 1
    MD5 = 2
    # The heads of the fields that occur once, and the digest.
    FIXED_BYTES = 40 * MAX_HEAD_BYTES

# The properties of transactions, delays, priorities and dead letters.
cdef frozenset UNUSUAL = frozenset(
    ("TRAN_MSG", "TIMER_DELIVER_MS", "DELAY", "_SYS_MSG_PRIORITY_", "DLQ_ORIGIN_TOPIC")
)


cdef Py_ssize_t _room(str text) except -1:
    """Return the bytes that a text needs as a field of a nested message."""
    cdef Py_ssize_t size = 0
    PyUnicode_AsUTF8AndSize(text, &size)
    return size + 2 * MAX_HEAD_BYTES


cdef uint8_t *_put_text(uint8_t *q, int number, str text) except NULL:
    cdef Py_ssize_t size = 0
    cdef const char *data = PyUnicode_AsUTF8AndSize(text, &size)
    return put_bytes(q, number, data, size)


cdef uint8_t *_put_time(uint8_t *q, int number, int64_t ms) noexcept:
    return wrap(q, put_number(put_number(q, 1, ms // 1000), 2, ms % 1000 * 1_000_000), number)


def encode_received(message, str handle not None, int64_t attempt, int64_t invisible_ms):
    cdef dict properties = <dict?>message.properties
    cdef list keys = <list?>message.keys
    cdef bytes body = <bytes?>message.body
    cdef int64_t born_ms = message.born_timestamp_ms, store_ms = message.store_timestamp_ms
    cdef int64_t queue_id = message.queue_id, queue_offset = message.queue_offset
    cdef bint is_plain = born_ms >= 0 and store_ms >= 0 and invisible_ms >= 0 and attempt > 0
    if not is_plain or not handle or not UNUSUAL.isdisjoint(properties):
        return encode_unusual(message, handle, attempt, invisible_ms)
    topic, tag, message_id, store_host = message.topic, message.tag, message.msg_id, message.store_host
    born_host = properties.get("__BORNHOST", message.born_host)
    group, trace = properties.get("__SHARDINGKEY", ""), properties.get("TRACE_CONTEXT", "")
    digest = md5(body, usedforsecurity=False).hexdigest().upper()
    cdef list own = [item for item in properties.items() if item[0] not in reserved]
    cdef Py_ssize_t room = FIXED_BYTES + len(body)
    for text in (topic, tag, message_id, store_host, born_host, group, trace, handle, *keys):
        room += _room(text)
    for name, value in own:
        room += _room(name) + _room(value)
    cdef uint8_t *start = <uint8_t *>PyMem_Malloc(room)
    cdef uint8_t *system
    cdef uint8_t *q
    if start == NULL:
        raise MemoryError
    try:
        q = wrap(start, _put_text(start, 2, topic), 1)
        for name, value in own:
            q = wrap(q, _put_text(_put_text(q, 1, name), 2, value), 2)
        system = q
        if tag:
            q = _put_text(q, 1, tag)
        for text in keys:
            q = _put_text(q, 2, text)
        q = _put_text(q, 3, message_id)
        q = wrap(q, _put_text(put_number(q, 1, MD5), 2, digest), 4)
        q = put_number(put_number(q, 5, PLAIN), 6, FIFO if "__SHARDINGKEY" in properties else NORMAL)
        q = _put_text(_put_time(q, 7, born_ms), 8, born_host)
        q = _put_text(_put_time(q, 9, store_ms), 10, store_host)
        q = put_number(put_number(_put_text(q, 12, handle), 13, queue_id), 14, queue_offset)
        q = put_number(_put_time(q, 15, invisible_ms), 16, attempt)
        if group:
            q = _put_text(q, 17, group)
        if trace:
            q = _put_text(q, 18, trace)
        q = wrap(start, put_bytes(wrap(system, q, 3), 4, <const char *>body, len(body)), 2)
        return PyBytes_FromStringAndSize(<char *>start, q - start)
    finally:
        PyMem_Free(start)
