# The wire format of Protocol Buffers. A writer needs room for what it writes; see `MAX_HEAD_BYTES`.

from libc.string cimport memcpy, memmove

from ._bytes cimport int64_t, uint8_t, uint32_t, uint64_t

cdef enum:
    # Wire types.
    VARINT = 0
    LENGTH = 2
    # Of a tag and a number, or of a tag and a length.
    MAX_HEAD_BYTES = 12

# One field of a message: `value` is its number, or the length of the bytes at `start`.
cdef struct Field:
    uint32_t number
    uint32_t kind
    uint64_t value
    const uint8_t *start


cdef inline const uint8_t *read_varint(
    const uint8_t *p, const uint8_t *end, uint64_t *value
) noexcept nogil:
    """Return the next byte; NULL if the number is cut off, or has more than 63 bits."""
    cdef int shift
    value[0] = 0
    for shift in range(0, 63, 7):
        if p == end:
            break
        value[0] |= <uint64_t>(p[0] & 0x7F) << shift
        p += 1
        if p[-1] < 0x80:
            return p
    return NULL


cdef inline const uint8_t *read_field(
    const uint8_t *p, const uint8_t *end, Field *field
) noexcept nogil:
    """Return the next field; NULL unless this one is a whole number or text with a short tag."""
    cdef uint64_t tag
    cdef const uint8_t *value = read_varint(p, end, &tag)
    if value == NULL or value - p > 2:
        return NULL
    field.number, field.kind = tag >> 3, tag & 7
    field.start = p = read_varint(value, end, &field.value)
    if p == NULL or field.kind == VARINT:
        return p
    return p + field.value if field.kind == LENGTH and field.value <= <uint64_t>(end - p) else NULL


cdef inline uint8_t *put_varint(uint8_t *q, uint64_t value) noexcept nogil:
    while value >= 0x80:
        q[0] = (value & 0x7F) | 0x80
        q += 1
        value >>= 7
    q[0] = <uint8_t>value
    return q + 1


cdef inline uint8_t *put_number(uint8_t *q, int number, int64_t value) noexcept nogil:
    return put_varint(put_varint(q, number << 3 | VARINT), <uint64_t>value)


cdef inline uint8_t *put_bytes(uint8_t *q, int number, const void *data, size_t size) noexcept nogil:
    q = put_varint(put_varint(q, number << 3 | LENGTH), size)
    memcpy(q, data, size)
    return q + size


cdef inline uint8_t *wrap(uint8_t *start, uint8_t *end, int number) noexcept nogil:
    """Turn the fields from `start` to `end` into one field of the enclosing message."""
    cdef uint8_t head[MAX_HEAD_BYTES]
    cdef size_t size = put_varint(put_varint(head, number << 3 | LENGTH), end - start) - head
    memmove(start + size, start, end - start)
    memcpy(start, head, size)
    return end + size
