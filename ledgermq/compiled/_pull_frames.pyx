# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins that decode a batch of pulls and encode its responses; see `broker/requests/pull/`.

A client's pulls usually have the same bytes, apart from five values. `read_batch` finds these in
the first frame, and compares the next frames with the text around them.
"""

from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.string cimport memchr, memcmp, memcpy

from ._bytes cimport int32_t, int64_t, load32, store32, uint8_t, uint32_t, uint64_t
from ._json cimport has_control, read_digits, read_name, read_text

# Set by `twin_in`.
read_alike = None

cdef enum:
    QUEUE_ID, QUEUE_OFFSET, COMMIT_OFFSET, OPAQUE, SIGNATURE, KINDS

cdef enum:
    MAX_FRAME_BYTES = 4096
    # Of an int64, with its sign.
    MAX_DIGITS = 20


# The varying values of a header that ends at `end`, in its order and without their quotes.
cdef struct Pattern:
    const uint8_t *header
    const uint8_t *end
    int count
    int kinds[<int>KINDS]
    const uint8_t *starts[<int>KINDS]
    const uint8_t *ends[<int>KINDS]


cdef inline int _kind(const uint8_t *name, uint32_t size, int depth) noexcept:
    if depth == 1:
        return OPAQUE if size == 6 and not memcmp(name, b"opaque", 6) else -1
    if size == 7 and not memcmp(name, b"queueId", 7): return QUEUE_ID
    if size == 11 and not memcmp(name, b"queueOffset", 11): return QUEUE_OFFSET
    if size == 12 and not memcmp(name, b"commitOffset", 12): return COMMIT_OFFSET
    if size == 9 and not memcmp(name, b"Signature", 9): return SIGNATURE
    return -1


cdef const uint8_t *_read_value(
    const uint8_t *p, const uint8_t *end, int kind, int64_t *values
) noexcept:
    """Read the value that starts at `p`, behind its quote; return its end, or NULL."""
    cdef const uint8_t *text
    cdef uint32_t size
    if kind == SIGNATURE:
        if read_text(p - 1, end, &text, &size) == NULL or has_control(text, size):
            return NULL
        return text + size
    p = read_digits(p, end, &values[kind])
    return p if p != NULL and p < end and p[0] in b'",}' else NULL


cdef bint _find_pattern(bytes frame, Pattern *pattern) noexcept:
    """Find the values in a valid pull; False if it has escapes, arrays, or repeated fields."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(frame) + 4
    cdef const uint8_t *end = p + len(frame) - 4
    cdef const uint8_t *text
    cdef const uint8_t *value
    cdef uint32_t size
    cdef int kind, depth = 0, objects = 0, seen = 0
    cdef int64_t values[<int>KINDS]
    pattern.header, pattern.end = p, end
    while p < end:
        if p[0] != c'"':
            if p[0] == c'[' or (p[0] < c' ' and depth):
                return False
            objects += p[0] == c'{'
            depth += (p[0] == c'{') - (p[0] == c'}')
            p += 1
            continue
        value = read_name(p, end, &text, &size)
        kind = -1 if value == NULL else _kind(text, size, depth)
        if kind < 0:
            p = read_text(p, end, &text, &size)
        elif seen >> kind & 1 or value == end:
            return False
        else:
            value += value[0] == c'"'
            p = _read_value(value, end, kind, values)
            pattern.kinds[pattern.count] = kind
            pattern.starts[pattern.count], pattern.ends[pattern.count] = value, p
            pattern.count += 1
            seen |= 1 << kind
            if p != NULL:
                p += p[0] == c'"'
        if p == NULL:
            return False
    # So the inner object is extFields.
    return objects == 2


cdef bint _match(const Pattern *pattern, bytes frame, int64_t *values) noexcept:
    """Whether a frame has the text of the pattern; `values` gets its numbers."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(frame)
    cdef const uint8_t *end = p + len(frame)
    cdef const uint8_t *text = pattern.header
    cdef Py_ssize_t size
    cdef int n
    if not 4 <= len(frame) <= MAX_FRAME_BYTES or load32(p) != len(frame) - 4:
        return False
    p += 4
    values[<int>COMMIT_OFFSET] = values[<int>OPAQUE] = 0  # optional
    for n in range(pattern.count):
        size = pattern.starts[n] - text
        if size > end - p or memcmp(p, text, size):
            return False
        p, text = _read_value(p + size, end, pattern.kinds[n], values), pattern.ends[n]
        if p == NULL:
            return False
    if end - p != pattern.end - text or memcmp(p, text, end - p):
        return False
    return values[<int>OPAQUE] == <int32_t>values[<int>OPAQUE]


def read_batch(first, list frames not None, int32_t queue_count, admits, remote):
    cdef Pattern pattern
    cdef int64_t values[<int>KINDS]
    cdef bytes frame
    cdef tuple pull
    cdef list pulls = []
    pattern.header, pattern.end, pattern.count = NULL, NULL, 0
    cdef bint has_pattern = len(frames) > 1 and _find_pattern(<bytes?>frames[0], &pattern)
    for frame in frames:
        if not pulls:
            h = first.extFields
            pull = h.queue_id, h.queue_offset, h.commit_offset, first.opaque, frame
        elif has_pattern and _match(&pattern, frame, values):
            pull = values[0], values[1], values[2], values[3], frame
        else:
            pull = read_alike(first, frame)
        if pull is None or not 0 <= <int64_t>pull[0] < queue_count:
            break
        if pulls and admits is not None and not admits(remote, frame):
            break
        pulls.append(pull)
    return pulls


cdef inline uint8_t *_put_number(uint8_t *q, int64_t number) noexcept:
    cdef uint8_t digits[MAX_DIGITS]
    cdef int at = MAX_DIGITS
    cdef uint64_t rest = -<uint64_t>number if number < 0 else <uint64_t>number
    while at == MAX_DIGITS or rest:
        at -= 1
        digits[at] = c'0' + rest % 10
        rest //= 10
    if number < 0:
        at -= 1
        digits[at] = c'-'
    memcpy(q, &digits[at], MAX_DIGITS - at)
    return q + MAX_DIGITS - at


cdef Py_ssize_t _put_header(uint8_t *into, bytes template, const int64_t *numbers) noexcept:
    """Write the template with four numbers in the places of its %d; return the size."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(template)
    cdef const uint8_t *end = p + len(template)
    cdef const uint8_t *mark
    cdef uint8_t *q = into
    cdef int n
    for n in range(4):
        mark = <const uint8_t *>memchr(p, c'%', end - p)
        if mark == NULL or end - mark < 2:
            break
        memcpy(q, p, mark - p)
        q, p = _put_number(q + (mark - p), numbers[n]), mark + 2
    memcpy(q, p, end - p)
    return q + (end - p) - into


def encode_found(bytes template not None, list found not None, size_t at, int64_t max_bytes):
    cdef bytearray memory = bytearray(8 + len(template) + 4 * MAX_DIGITS)
    cdef uint8_t *head = <uint8_t *>PyByteArray_AS_STRING(memory)
    cdef int64_t messages = 0, size = 0, head_bytes
    cdef int64_t numbers[4]
    cdef list parts = []
    cdef dict next_offsets = {}
    cdef bytes body
    while at < <size_t>len(found) and size <= max_bytes:
        (queue_id, offset, _, numbers[0], _), next_offset, numbers[2], numbers[3], body = found[at]
        numbers[1] = next_offset
        next_offsets[queue_id] = next_offset
        head_bytes = _put_header(head + 8, template, numbers)
        store32(store32(head, 4 + head_bytes + len(body)), head_bytes)
        parts.append(PyBytes_FromStringAndSize(<char *>head, 8 + head_bytes))
        parts.append(body)
        at, messages, size = at + 1, messages + numbers[1] - <int64_t>offset, size + len(body)
    return b"".join(parts), next_offsets, at, messages, size
