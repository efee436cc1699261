# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `proxy/http2/whole_calls.py`."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.string cimport memcpy

from ._bytes cimport int64_t, load32, store32, uint8_t, uint32_t
from ._hpack cimport Block, decode

# Set by `twin_in`.
WholeCalls = Stream = response_headers = response_trailers = None

cdef enum:
    HEAD_BYTES = 9
    PREFIX_BYTES = 5
    PRIORITY_BYTES = 5
    MAX_PAYLOAD_BYTES = 16384
    MAX_DIGITS = 8
    MAX_SPREAD_MS = 20
    # Frame types and flags.
    DATA = 0
    HEADERS = 1
    END_STREAM = 0x1
    END_HEADERS = 0x4
    HAS_PRIORITY = 0x20

cdef frozenset PSEUDO = frozenset((":method", ":scheme", ":path", ":authority"))
cdef frozenset VARYING = frozenset(("grpc-timeout", "x-mq-request-id"))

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


cdef bint _read_call(
    const uint8_t *p, const uint8_t *end, uint32_t last_id, Frame *head, Frame *body
) noexcept:
    """Return whether the frames of a whole call on a new stream begin at `p`."""
    if not (
        _read_frame(p, end, head)
        and head.kind == HEADERS
        and head.flags & ~HAS_PRIORITY == END_HEADERS
        and head.stream & 0x80000001U == 1
        and head.stream > last_id
        and _read_frame(head.end, end, body)
        and body.kind == DATA
        and body.flags == END_STREAM
        and body.stream == head.stream
        and body.end - body.start >= PREFIX_BYTES
        and body.start[0] == 0
        and load32(body.start + 1) == body.end - body.start - PREFIX_BYTES
    ):
        return False
    if not head.flags & HAS_PRIORITY:
        return True
    return head.end - head.start >= PRIORITY_BYTES and load32(head.start) & 0x7FFFFFFF != head.stream


cdef bint _is_like(list fields, list first) except -1:
    """Whether two requests have the same fields, apart from their ids and timeouts."""
    cdef Py_ssize_t n
    cdef tuple field, other
    if len(fields) != len(first):
        return False
    for n in range(len(fields)):
        field, other = fields[n], first[n]
        if field is other:
            continue
        if field[0] != other[0] or (field[0] not in VARYING and field[1] != other[1]):
            return False
    return True


def read_calls(bytes data not None, size_t at, list table not None, Py_ssize_t free_bytes, new):
    cdef const uint8_t *begin = data
    cdef const uint8_t *end = begin + len(data)
    cdef const uint8_t *p = begin + min(at, <size_t>len(data))
    limits, now, window = new.limits, new.now_ms, new.send_window
    cdef Py_ssize_t count = new.count, message_bytes = limits.message_bytes
    cdef Py_ssize_t header_bytes = limits.header_bytes, header_fields = limits.header_fields
    cdef Py_ssize_t timeout_at = -1, data_bytes = 0
    cdef int64_t now_ms = now, timeout_ms = 0, first_ms = 0
    cdef uint32_t last_id = new.last_id
    cdef Frame head, body
    cdef Block block
    cdef dict streams = {}, headers = None
    cdef list first = None
    while len(streams) < count and _read_call(p, end, last_id, &head, &body):
        if body.end - body.start - PREFIX_BYTES > message_bytes or head.end - head.start > header_bytes:
            break
        head.start += PRIORITY_BYTES if head.flags & HAS_PRIORITY else 0
        block = decode(head.start, head.end, table, free_bytes)
        if block is None or len(block.fields) > header_fields:
            break
        if not streams:
            first, headers = block.fields, _headers(block.fields)
            if headers is None:
                break
            timeout_at = list(headers).index("grpc-timeout") if "grpc-timeout" in headers else -1
        elif not _is_like(block.fields, first):
            break
        if timeout_at >= 0:
            timeout_ms = _timeout_ms(block.fields[timeout_at][1])
            first_ms = first_ms if streams else timeout_ms
            if timeout_ms < 0 or not -MAX_SPREAD_MS <= timeout_ms - first_ms <= MAX_SPREAD_MS:
                break
        deadline = now_ms + timeout_ms if timeout_at >= 0 else None
        request = body.start[PREFIX_BYTES:body.end - body.start]
        number = <object>head.stream
        streams[number] = Stream(number, headers, None, now, 0, window, deadline, True, request)
        block.commit()
        p, last_id, free_bytes = body.end, head.stream, block.free_bytes
        data_bytes += body.end - body.start
    return WholeCalls(streams, data_bytes, p - begin, free_bytes) if streams else None


cdef uint8_t *_put_head(uint8_t *q, uint32_t size, uint8_t kind, uint8_t flags, uint32_t stream) noexcept:
    q = store32(q, size << 8 | kind)
    q[0] = flags
    return store32(q + 1, stream)


cdef uint8_t *_put(uint8_t *q, bytes data) noexcept:
    memcpy(q, PyBytes_AS_STRING(data), len(data))
    return q + len(data)


def frame_responses(
    list streams not None, list messages not None, dict open_streams not None,
    int64_t window, int64_t max_payload,
):
    cdef bytes message, headers = response_headers, trailers = response_trailers
    cdef list numbers = []
    cdef Py_ssize_t n, size, room = 0
    for n in range(min(len(streams), len(messages))):
        stream, size = streams[n], PREFIX_BYTES + len(<bytes?>messages[n])
        number = stream.id
        if size > min(window, max_payload, <int64_t>stream.send_window) or number not in open_streams:
            break
        del open_streams[number]
        numbers.append(number)
        window -= size
        room += 3 * HEAD_BYTES + len(headers) + size + len(trailers)
    cdef bytes data = PyBytes_FromStringAndSize(NULL, room)
    cdef uint8_t *q = <uint8_t *>PyBytes_AS_STRING(data)
    cdef uint32_t stream_id
    for n in range(len(numbers)):
        stream_id, message = numbers[n], messages[n]
        q = _put(_put_head(q, len(headers), HEADERS, END_HEADERS, stream_id), headers)
        q = _put_head(q, PREFIX_BYTES + len(message), DATA, 0, stream_id)
        q[0] = 0  # not compressed
        q = _put(store32(q + 1, len(message)), message)
        q = _put(_put_head(q, len(trailers), HEADERS, END_HEADERS | END_STREAM, stream_id), trailers)
    return data, len(numbers), window
