# Reads the parts of a JSON header without creating Python objects.

from libc.string cimport memcmp, memcpy

from ._bytes cimport int64_t, uint8_t, uint32_t


cdef inline const uint8_t *skip_space(const uint8_t *p, const uint8_t *end) noexcept nogil:
    while p < end and p[0] == c' ':
        p += 1
    return p


cdef inline const uint8_t *read_text(
    const uint8_t *p, const uint8_t *end, const uint8_t **text, uint32_t *size
) noexcept nogil:
    """Read an ASCII string without escapes; return what follows it, or NULL."""
    cdef const uint8_t *start = p + 1
    if p >= end or p[0] != c'"':
        return NULL
    p = start
    while p < end and p[0] != c'"':
        if p[0] == c'\\' or p[0] >= 0x80:
            return NULL
        p += 1
    if p >= end:
        return NULL
    text[0], size[0] = start, <uint32_t>(p - start)
    return p + 1


cdef inline const uint8_t *read_name(
    const uint8_t *p, const uint8_t *end, const uint8_t **text, uint32_t *size
) noexcept nogil:
    """Read the name of a field; return where its value starts, or NULL."""
    p = read_text(skip_space(p, end), end, text, size)
    if p == NULL:
        return NULL
    p = skip_space(p, end)
    return skip_space(p + 1, end) if p < end and p[0] == c':' else NULL


cdef inline const uint8_t *read_digits(const uint8_t *p, const uint8_t *end, int64_t *value) noexcept nogil:
    """Read an integer of up to 18 digits; return what follows it, or NULL."""
    cdef const uint8_t *start
    cdef bint negative = p < end and p[0] == c'-'
    cdef int64_t found = 0
    p += negative
    start = p
    while p < end and c'0' <= p[0] <= c'9' and p - start < 18:
        found = 10 * found + p[0] - c'0'
        p += 1
    if p == start or (start[0] == c'0' and p - start > 1):
        return NULL
    value[0] = -found if negative else found
    return p


cdef inline const uint8_t *read_number(const uint8_t *p, const uint8_t *end, int64_t *value) noexcept nogil:
    """Read an integer, or a string with an integer."""
    cdef bint quoted = p < end and p[0] == c'"'
    p = read_digits(p + quoted, end, value)
    if p == NULL or not quoted:
        return p
    return p + 1 if p < end and p[0] == c'"' else NULL


cdef inline const uint8_t *read_bool(const uint8_t *p, const uint8_t *end, bint *value) noexcept nogil:
    """Read true or false, or a string with one of them."""
    cdef bint quoted = p < end and p[0] == c'"'
    p += quoted
    if end - p > 4 and memcmp(p, b"true", 4) == 0:
        value[0], p = True, p + 4
    elif end - p > 5 and memcmp(p, b"false", 5) == 0:
        value[0], p = False, p + 5
    else:
        return NULL
    if quoted:
        return p + 1 if p < end and p[0] == c'"' else NULL
    return p


cdef inline int _hex4(const uint8_t *p) noexcept nogil:
    """Return the value of four hexadecimal digits; -1 if one is invalid."""
    cdef int n, value = 0
    cdef uint8_t c
    for n in range(4):
        c = p[n]
        if c'0' <= c <= c'9':
            c -= c'0'
        elif c'a' <= (c | 0x20) <= c'f':
            c = (c | 0x20) - c'a' + 10
        else:
            return -1
        value = value << 4 | c
    return value


cdef inline const uint8_t *_escape(const uint8_t *p, const uint8_t *end, uint8_t **into) noexcept nogil:
    """Decode an escape to at most 4 bytes; return what follows it, or NULL."""
    cdef uint8_t *q = into[0]
    cdef int code, low
    if end - p < 2:
        return NULL
    if p[1] != c'u':
        if p[1] in (c'"', c'\\', c'/'): q[0] = p[1]
        elif p[1] == c'n': q[0] = c'\n'
        elif p[1] == c't': q[0] = c'\t'
        elif p[1] == c'r': q[0] = c'\r'
        elif p[1] == c'b': q[0] = 8
        elif p[1] == c'f': q[0] = 12
        else: return NULL
        into[0] = q + 1
        return p + 2
    if end - p < 6:
        return NULL
    code = _hex4(p + 2)
    p += 6
    if code < 0 or 0xDC00 <= code < 0xE000:
        return NULL
    if code < 0x80:
        q[0] = <uint8_t>code
        into[0] = q + 1
        return p
    if code < 0x800:
        q[0], q[1] = <uint8_t>(0xC0 | code >> 6), <uint8_t>(0x80 | code & 0x3F)
        into[0] = q + 2
        return p
    if 0xD800 <= code:
        if code < 0xDC00:
            if end - p < 6 or p[0] != c'\\' or p[1] != c'u':
                return NULL
            low = _hex4(p + 2)
            if not 0xDC00 <= low < 0xE000:
                return NULL
            code = 0x10000 + ((code - 0xD800) << 10) + low - 0xDC00
            q[0], q[1] = <uint8_t>(0xF0 | code >> 18), <uint8_t>(0x80 | code >> 12 & 0x3F)
            q[2], q[3] = <uint8_t>(0x80 | code >> 6 & 0x3F), <uint8_t>(0x80 | code & 0x3F)
            into[0] = q + 4
            return p + 6
    q[0], q[1] = <uint8_t>(0xE0 | code >> 12), <uint8_t>(0x80 | code >> 6 & 0x3F)
    q[2] = <uint8_t>(0x80 | code & 0x3F)
    into[0] = q + 3
    return p


cdef inline int _utf8_bytes(const uint8_t *p, const uint8_t *end) noexcept nogil:
    """Return the length of the multi-byte UTF-8 character at `p`; 0 if it is invalid."""
    cdef int n, size
    if 0xC2 <= p[0] < 0xE0: size = 2
    elif 0xE0 <= p[0] < 0xF0: size = 3
    elif 0xF0 <= p[0] < 0xF5: size = 4
    else: return 0
    if end - p < size:
        return 0
    for n in range(1, size):
        if p[n] & 0xC0 != 0x80:
            return 0
    # Overlong forms, surrogates, and code points above U+10FFFF.
    if (p[0] == 0xE0 and p[1] < 0xA0) or (p[0] == 0xED and p[1] >= 0xA0):
        return 0
    if (p[0] == 0xF0 and p[1] < 0x90) or (p[0] == 0xF4 and p[1] >= 0x90):
        return 0
    return size


cdef inline const uint8_t *read_string(
    const uint8_t *p, const uint8_t *end, uint8_t **into, const uint8_t *last
) noexcept nogil:
    """Decode a string to `into`, at most 4 bytes beyond `last`; return what follows it, or NULL."""
    cdef uint8_t *q = into[0]
    cdef int size
    if p >= end or p[0] != c'"':
        return NULL
    p += 1
    while p < end and p[0] != c'"':
        if q > last:
            return NULL
        if p[0] == c'\\':
            p = _escape(p, end, &q)
            if p == NULL:
                return NULL
        elif p[0] < 0x80:
            q[0] = p[0]
            p += 1
            q += 1
        else:
            size = _utf8_bytes(p, end)
            if size == 0:
                return NULL
            memcpy(q, p, size)
            p += size
            q += size
    into[0] = q
    return p + 1 if p < end else NULL


cdef inline bint has_control(const uint8_t *p, Py_ssize_t size) noexcept nogil:
    cdef Py_ssize_t n
    cdef uint8_t found = 0
    for n in range(size):
        found |= p[n] < 0x20
    return found


cdef inline const uint8_t *trim(const uint8_t *p, const uint8_t *end) noexcept nogil:
    """Return the end of a header without the spaces and newlines that follow its object."""
    while end > p and ((end - 1)[0] == c'\n' or (end - 1)[0] == c' '):
        end -= 1
    return end
