# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twin of `read_call` in `proxy/http2/whole_calls.py`."""

from cpython.unicode cimport PyUnicode_AsUTF8AndSize

from ._bytes cimport int64_t, load32, uint8_t, uint32_t
from ._hpack cimport Block, decode

# Set by `twin_in`.
WholeCall = None

cdef enum:
    HEAD_BYTES = 9
    PREFIX_BYTES = 5
    PRIORITY_BYTES = 5
    MAX_PAYLOAD_BYTES = 16384
    MAX_DIGITS = 8
    # Frame types and flags.
    DATA = 0
    HEADERS = 1
    END_STREAM = 0x1
    END_HEADERS = 0x4
    HAS_PRIORITY = 0x20

cdef frozenset PSEUDO = frozenset((":method", ":scheme", ":path", ":authority"))

cdef struct Frame:
    uint8_t kind
    uint8_t flags
    uint32_t stream
    const uint8_t *start
    const uint8_t *end


cdef bint _read_frame(const uint8_t *p, const uint8_t *end, Frame *frame) noexcept:
    """Return whether a whole frame of a valid size begins at `p`."""
    if end - p < HEAD_BYTES:
        return False
    cdef uint32_t size = load32(p) >> 8
    if size > MAX_PAYLOAD_BYTES or size > end - p - HEAD_BYTES:
        return False
    frame.kind, frame.flags, frame.stream = p[3], p[4], load32(p + 5)
    frame.start, frame.end = p + HEAD_BYTES, p + HEAD_BYTES + size
    return True


cdef int64_t _timeout_ms(str text) except -2:
    """Return the value of `grpc-timeout`; -1 if it is invalid, or in hours or minutes."""
    cdef Py_ssize_t n, size = 0
    cdef const char *p = PyUnicode_AsUTF8AndSize(text, &size)
    cdef int64_t value = 0
    if not 1 < size <= MAX_DIGITS + 1:
        return -1
    for n in range(size - 1):
        if not c'0' <= p[n] <= c'9':
            return -1
        value = 10 * value + (p[n] - c'0')
    if p[size - 1] == c'S':
        return value * 1000
    if p[size - 1] == c'm':
        return value
    return value // 1000 if p[size - 1] == c'u' else value // 1_000_000 if p[size - 1] == c'n' else -1


cdef dict _headers(list fields):
    """Return the fields by name; None unless they begin a gRPC request, and none is repeated."""
    cdef dict headers = dict(fields)
    if len(headers) < len(fields) or len(fields) < len(PSEUDO) or "content-length" in headers:
        return None
    for field in fields[:len(PSEUDO)]:
        if field[0] not in PSEUDO:
            return None
    if headers[":method"] != "POST" or ":status" in headers:
        return None
    is_grpc = (<str?>headers.get("content-type", "")).startswith("application/grpc")
    return headers if is_grpc and (<str?>headers[":path"]).startswith("/") else None


def read_call(
    bytes data not None, size_t at, list table not None, Py_ssize_t free_bytes, uint32_t last_id, limits
):
    cdef const uint8_t *begin = data
    cdef const uint8_t *end = begin + len(data)
    cdef Frame head, body
    cdef int64_t timeout_ms = 0
    if not (
        at <= <size_t>len(data)
        and _read_frame(begin + at, end, &head)
        and head.kind == HEADERS
        and head.flags & ~HAS_PRIORITY == END_HEADERS
        and head.stream & 0x80000001U == 1
        and head.stream > last_id
        and _read_frame(head.end, end, &body)
        and body.kind == DATA
        and body.flags == END_STREAM
        and body.stream == head.stream
        and body.end - body.start >= PREFIX_BYTES
        and body.start[0] == 0
        and load32(body.start + 1) == body.end - body.start - PREFIX_BYTES
        and body.end - body.start - PREFIX_BYTES <= limits.message_bytes
        and head.end - head.start <= limits.header_bytes
    ):
        return None
    if head.flags & HAS_PRIORITY:
        if head.end - head.start < PRIORITY_BYTES or load32(head.start) & 0x7FFFFFFF == head.stream:
            return None
        head.start += PRIORITY_BYTES
    cdef Block block = decode(head.start, head.end, table, free_bytes)
    if block is None or len(block.fields) > limits.header_fields:
        return None
    cdef dict headers = _headers(block.fields)
    if headers is None:
        return None
    timeout = headers.get("grpc-timeout")
    if timeout is not None:
        timeout_ms = _timeout_ms(timeout)
        if timeout_ms < 0:
            return None
        timeout = timeout_ms
    message = body.start[PREFIX_BYTES:body.end - body.start]
    block.commit()
    return WholeCall(head.stream, headers, timeout, message, body.end - begin, block.free_bytes)
