# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twin of `_decode_v4` in `remoting/message/record.py`: a stored record as a `MessageExt`."""

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.unicode cimport PyUnicode_DecodeASCII

from ._bytes cimport int32_t, int64_t, load32, load64, uint8_t
from ._checksum cimport crc32
from ._record cimport (
    BODY_AT, BODY_SIZE_AT, BORN_HOST_AT, BORN_TIME_AT, COMPRESSED, CRC_AT, FLAG_AT, HOST_BYTES,
    PHYSICAL_OFFSET_AT, PREPARED_OFFSET_AT, RECONSUME_TIMES_AT, STORE_HOST_AT, Record, is_v4,
    read_record,
)

# Set by `twin_in`.
MessageExt = decode_properties = host_text = topic_text = unpack_body = None


def _decode_v4(buf, Py_ssize_t at, *, bint check_crc):
    cdef Py_buffer view
    cdef Record record
    cdef const uint8_t *p
    PyObject_GetBuffer(buf, &view, PyBUF_SIMPLE)
    try:
        if at < 0 or view.len - at < BODY_AT:
            return None
        p = <const uint8_t *>view.buf + at
        if load32(p) > view.len - at or not read_record(p, load32(p), &record):
            return None
        if not is_v4(p, &record):
            return None
        if check_crc and (
            crc32(0, p + BODY_AT, load32(p + BODY_SIZE_AT)) & 0x7FFFFFFF != load32(p + CRC_AT)
        ):
            return None
        return _message(p, &record)
    finally:
        PyBuffer_Release(&view)


cdef object _message(const uint8_t *p, Record *record):
    cdef dict properties = decode_properties(_copy(record.properties, record.properties_bytes))
    cdef str by_offset = _offset_msg_id(p)
    body, unpack_error = _copy(p + BODY_AT, load32(p + BODY_SIZE_AT)), ""
    if record.sys_flag & COMPRESSED:
        body, unpack_error = unpack_body(body, record.sys_flag)
    if "__LMCRC#" in properties:
        del properties["__LMCRC#"]
    if "__CRC32#" in properties:
        del properties["__CRC32#"]
    keys = properties.get("KEYS")
    return MessageExt(
        topic_text(_copy(record.topic, record.topic_bytes)),
        record.queue_id,
        record.queue_offset,
        <int64_t>load64(p + PHYSICAL_OFFSET_AT),
        load32(p),
        body,
        properties.get("TAGS", ""),
        [] if keys is None else [key for key in keys.split(" ") if key],
        properties,
        <int32_t>load32(p + FLAG_AT),
        record.sys_flag,
        <int64_t>load64(p + BORN_TIME_AT),
        record.store_ms,
        host_text(_copy(p + BORN_HOST_AT, HOST_BYTES)),
        host_text(_copy(p + STORE_HOST_AT, HOST_BYTES)),
        <int32_t>load32(p + RECONSUME_TIMES_AT),
        <int64_t>load64(p + PREPARED_OFFSET_AT),
        properties.get("UNIQ_KEY", by_offset),
        by_offset,
        "",
        unpack_error,
    )


cdef inline bytes _copy(const uint8_t *p, Py_ssize_t size):
    return PyBytes_FromStringAndSize(<const char *>p, size)


cdef str _offset_msg_id(const uint8_t *p):
    """As `host_offset_msg_id`: the store host and the physical offset in hex."""
    cdef const char *digits = "0123456789ABCDEF"
    cdef char text[32]
    cdef uint8_t byte
    cdef int n
    for n in range(16):
        byte = p[STORE_HOST_AT + n] if n < HOST_BYTES else p[PHYSICAL_OFFSET_AT + n - HOST_BYTES]
        text[2 * n] = digits[byte >> 4]
        text[2 * n + 1] = digits[byte & 15]
    return PyUnicode_DecodeASCII(text, 32, NULL)
