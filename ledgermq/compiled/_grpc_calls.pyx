# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `proxy/http2/whole_calls.py`."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.string cimport memcmp, memcpy, memmove

from ._bytes cimport Text, equals, int64_t, load32, store32, uint8_t, uint32_t
from ._hpack cimport Block, Field, HeaderTable, decoded

# Set by `twin_in`.
OpenedWhole = Stream = kept_headers = response_headers = response_trailers = None

cdef enum:
    HEAD_BYTES = 9
    PREFIX_BYTES = 5
    PRIORITY_BYTES = 5
    MAX_PAYLOAD_BYTES = 16384
    MAX_DIGITS = 8
    MAX_SPREAD_MS = 20
    PSEUDO_FIELDS = 4
    MAX_KEPT = 8
    # Frame types and flags.
    DATA = 0
    HEADERS = 1
    END_STREAM = 0x1
    END_HEADERS = 0x4
    HAS_PRIORITY = 0x20

# Longer than any timeout that `_timeout_ms` reads.
cdef int64_t NO_TIMEOUT = 1LL << 50

# What the server needs of a request's headers. A missing field has no `start`.
cdef struct Headers:
    Text kept[MAX_KEPT]
    Text timeout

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


cdef int64_t _timeout_ms(Text text) noexcept:
    """Return the value of `grpc-timeout`; -1 if it is invalid, or in hours or minutes."""
    cdef Py_ssize_t n
    cdef int64_t value = 0
    if not 1 < text.size <= MAX_DIGITS + 1:
        return -1
    for n in range(text.size - 1):
        if not c'0' <= text.start[n] <= c'9':
            return -1
        value = 10 * value + (text.start[n] - c'0')
    cdef uint8_t unit = text.start[text.size - 1]
    if unit == c'S':
        return value * 1000
    if unit == c'm':
        return value
    return value // 1000 if unit == c'u' else value // 1_000_000 if unit == c'n' else -1


cdef Text _utf8(str text) except *:
    cdef Py_ssize_t size = 0
    cdef const char *start = PyUnicode_AsUTF8AndSize(text, &size)
    return Text(<const uint8_t *>start, size)


cdef inline bint _is_equal(Text a, Text b) noexcept:
    return a.size == b.size and memcmp(a.start, b.start, a.size) == 0


cdef inline bint _starts_with(Text text, const char *start, Py_ssize_t size) noexcept:
    return text.size >= size and memcmp(text.start, start, size) == 0


cdef bint _set_once(Text *place, Text value) noexcept:
    cdef bint is_first = place.start == NULL
    place[0] = value
    return is_first


cdef bint _has_pseudo_fields(const Block *block) noexcept:
    """Whether a block starts with the four pseudo-headers of a POST request."""
    cdef int n, seen = 0
    cdef Field field
    for n in range(min(block.count, PSEUDO_FIELDS)):
        field = block.fields[n]
        seen |= (
            (equals(field.name, b":method") and equals(field.value, b"POST"))
            | (equals(field.name, b":path") and _starts_with(field.value, b"/", 1)) << 1
            | equals(field.name, b":scheme") << 2
            | equals(field.name, b":authority") << 3
        )
    return seen == (1 << PSEUDO_FIELDS) - 1


cdef bint _read_headers(const Block *block, const Text *names, int count, Headers *found) noexcept:
    """Return whether a block begins a gRPC request, and repeats no field that the server reads."""
    cdef Text kind = Text(NULL, 0)
    cdef Field field
    cdef int n, k
    found.timeout = kind
    for k in range(count):
        found.kept[k] = kind
    for n in range(block.count):
        field = block.fields[n]
        if (
            (n >= PSEUDO_FIELDS and _starts_with(field.name, b":", 1))
            or equals(field.name, b"content-length")
            or (equals(field.name, b"content-type") and not _set_once(&kind, field.value))
            or (equals(field.name, b"grpc-timeout") and not _set_once(&found.timeout, field.value))
        ):
            return False
        for k in range(count):
            if _is_equal(field.name, names[k]) and not _set_once(found.kept + k, field.value):
                return False
    return _has_pseudo_fields(block) and _starts_with(kind, b"application/grpc", 16)


cdef bint _is_like(const Headers *found, tuple names, dict headers) except -1:
    """Whether a request has the same kept headers as an earlier one."""
    cdef int k
    for k in range(len(names)):
        value = headers.get(names[k])
        if (value is None) != (found.kept[k].start == NULL):
            return False
        if value is not None and not _is_equal(found.kept[k], _utf8(value)):
            return False
    return True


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


def read_calls(bytes data not None, size_t at, HeaderTable table not None, new, dict open_streams not None):
    cdef const uint8_t *begin = data
    cdef const uint8_t *end = begin + len(data)
    cdef const uint8_t *p = begin + min(at, <size_t>len(data))
    limits, now, window = new.limits, new.now_ms, new.send_window
    cdef Py_ssize_t max_streams = limits.streams, message_bytes = limits.message_bytes
    cdef Py_ssize_t header_bytes = limits.header_bytes, header_fields = limits.header_fields
    cdef Py_ssize_t data_bytes = 0
    cdef int64_t now_ms = now, timeout_ms = 0, first_ms = 0
    cdef uint32_t last_id = new.last_id
    cdef tuple names = kept_headers[:MAX_KEPT]
    cdef Text name_texts[MAX_KEPT]
    cdef Frame head, body
    cdef Block block
    cdef Headers found
    cdef list streams = [], requests = []
    cdef dict headers = {}
    cdef int k
    for k in range(len(names)):
        name_texts[k] = _utf8(names[k])
    while len(open_streams) < max_streams and _read_call(p, end, last_id, &head, &body):
        if body.end - body.start - PREFIX_BYTES > message_bytes or head.end - head.start > header_bytes:
            break
        head.start += PRIORITY_BYTES if head.flags & HAS_PRIORITY else 0
        if not table.decode(head.start, head.end, &block) or block.count > header_fields:
            break
        if not _read_headers(&block, name_texts, len(names), &found):
            break
        timeout_ms = NO_TIMEOUT if found.timeout.start == NULL else _timeout_ms(found.timeout)
        if not streams:
            first_ms = timeout_ms
            headers = {names[k]: decoded(found.kept[k]) for k in range(len(names)) if found.kept[k].start}
        elif not (-MAX_SPREAD_MS <= timeout_ms - first_ms <= MAX_SPREAD_MS and _is_like(&found, names, headers)):
            break
        if timeout_ms < 0:
            break
        deadline = None if timeout_ms == NO_TIMEOUT else now_ms + timeout_ms
        request = body.start[PREFIX_BYTES:body.end - body.start]
        number = <object>head.stream
        stream = Stream(number, headers, None, now, 0, window, deadline, True, request)
        open_streams[number] = stream
        streams.append(stream)
        requests.append(request)
        table.commit(&block)
        p, last_id = body.end, head.stream
        data_bytes += body.end - body.start
    return OpenedWhole(streams, requests, data_bytes, p - begin) if streams else None


cdef uint8_t *_put_head(uint8_t *q, uint32_t size, uint8_t kind, uint8_t flags, uint32_t stream) noexcept:
    q = store32(q, size << 8 | kind)
    q[0] = flags
    return store32(q + 1, stream)


cdef uint8_t *_put(uint8_t *q, bytes data) noexcept:
    memcpy(q, PyBytes_AS_STRING(data), len(data))
    return q + len(data)


cdef uint8_t *_put_data(
    uint8_t *q, tuple messages, Py_ssize_t size, Py_ssize_t max_payload, uint32_t stream
) noexcept:
    """Write the DATA frames of messages that have `size` bytes with their prefixes."""
    # The data goes behind the room for all frame heads; then each part moves forward.
    cdef uint8_t *data = q + _heads_bytes(size, max_payload)
    cdef uint8_t *end = data
    cdef Py_ssize_t part
    for message in messages:
        end[0] = 0  # not compressed
        end = _put(store32(end + 1, len(<bytes>message)), <bytes>message)
    while data != end:
        part = min(end - data, max_payload)
        q = <uint8_t *>memmove(_put_head(q, part, DATA, 0, stream), data, part) + part
        data += part
    return q


cdef inline Py_ssize_t _heads_bytes(Py_ssize_t size, Py_ssize_t max_payload) noexcept:
    return (size + max_payload - 1) // max_payload * HEAD_BYTES


cdef Py_ssize_t _data_bytes(tuple messages) except -1:
    cdef Py_ssize_t size = 0
    for message in messages:
        size += PREFIX_BYTES + len(<bytes?>message)
    return size


def frame_responses(
    list streams not None, responses, dict open_streams not None, int64_t window, Py_ssize_t max_payload
):
    cdef bytes headers = response_headers, trailers = response_trailers
    cdef list framed = []
    cdef tuple messages
    cdef Py_ssize_t n, size, room = 0
    cdef uint32_t number
    for n in range(min(len(streams), len(responses)) if max_payload > 0 else 0):
        stream, response = streams[n], responses[n]
        messages = (response,) if isinstance(response, bytes) else tuple(response)
        size, key = _data_bytes(messages), stream.id
        if not 0 < size <= min(window, <int64_t>stream.send_window) or key not in open_streams:
            break
        del open_streams[key]
        framed.append((key, messages))
        window -= size
        room += 2 * HEAD_BYTES + len(headers) + _heads_bytes(size, max_payload) + size + len(trailers)
    cdef bytes data = PyBytes_FromStringAndSize(NULL, room)
    cdef uint8_t *q = <uint8_t *>PyBytes_AS_STRING(data)
    for number, messages in framed:
        q = _put(_put_head(q, len(headers), HEADERS, END_HEADERS, number), headers)
        q = _put_data(q, messages, _data_bytes(messages), max_payload, number)
        q = _put(_put_head(q, len(trailers), HEADERS, END_HEADERS | END_STREAM, number), trailers)
    return data, len(framed), window
