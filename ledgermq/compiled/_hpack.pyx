# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twin of `decode_usual` in `proxy/http2/header_decoder.py`."""

from cpython.unicode cimport PyUnicode_DecodeASCII

from ._bytes cimport uint8_t

# Set by `twin_in`.
is_allowed = huffman_steps = None

cdef enum:
    FIRST_DYNAMIC = 62
    FIELD_BYTES = 32
    MAX_TEXT_BYTES = 1024

# A step of `huffman.packed_steps`.
cdef struct Step:
    uint8_t state
    uint8_t symbol
    uint8_t emits
    uint8_t fails
    uint8_t may_end


cdef Py_ssize_t _integer(const uint8_t **at, const uint8_t *end, int mask) noexcept:
    """Read an integer of up to three bytes with this prefix; -1 for any other."""
    cdef const uint8_t *p = at[0]
    cdef Py_ssize_t value
    cdef int shift
    if p == end:
        return -1
    value, at[0] = p[0] & mask, p + 1
    if value < mask:
        return value
    for shift in range(0, 14, 7):
        p += 1
        if p == end:
            break
        value += (p[0] & 0x7F) << shift
        if p[0] < 0x80:
            at[0] = p + 1
            return value
    return -1


cdef str _text(const uint8_t **at, const uint8_t *end):
    """Read a string; None unless it is printable ASCII, without a space at either end."""
    cdef uint8_t decoded[2 * MAX_TEXT_BYTES]  # half a byte yields at most one character
    cdef bint is_coded = at[0] != end and at[0][0] >= 0x80
    cdef Py_ssize_t n, count = 0, size = _integer(at, end, 0x7F)
    cdef const uint8_t *text = at[0]
    cdef const Step *steps = <const Step *><const uint8_t *><bytes?>huffman_steps
    cdef Step step = Step(0, 0, False, False, True)
    if not 0 <= size <= min(end - text, MAX_TEXT_BYTES):
        return None
    at[0] += size
    if is_coded:
        for n in range(2 * size):
            step = steps[step.state << 4 | (text[n >> 1] >> (0 if n & 1 else 4) & 0xF)]
            if step.fails:
                return None
            decoded[count] = step.symbol
            count += step.emits
        if not step.may_end:
            return None
        text, size = decoded, count
    for n in range(size):
        if not c' ' <= text[n] <= c'~' or (text[n] == c' ' and n in (0, size - 1)):
            return None
    return PyUnicode_DecodeASCII(<const char *>text, size, NULL)


cdef inline Py_ssize_t _size(field) except -1:
    return len(field[0]) + len(field[1]) + FIELD_BYTES


cdef class Block:
    """A decoded block. Until `commit`, the table consists of `added` and its own `kept` first."""

    cdef int commit(self) except -1:
        if self.added:
            del self.table[self.kept:]
            self.table[FIRST_DYNAMIC:FIRST_DYNAMIC] = self.added[::-1]
        return 0


cdef Block decode(const uint8_t *p, const uint8_t *end, list table, Py_ssize_t free_bytes):
    cdef list fields = [], added = []
    cdef Py_ssize_t index, kept = len(table)
    cdef uint8_t first
    while p != end:
        first = p[0]
        index = _integer(&p, end, 0x7F if first >= 0x80 else 0x3F if first >= 0x40 else 0x0F)
        if first == 0x80 or 0x20 <= first < 0x40 or not 0 <= index < kept + len(added):
            return None
        if index < FIRST_DYNAMIC <= kept:
            field = table[index]
        elif index < FIRST_DYNAMIC:
            return None
        elif index - FIRST_DYNAMIC < len(added):
            field = added[len(added) - 1 - (index - FIRST_DYNAMIC)]
        else:
            field = table[index - len(added)]
        if first < 0x80:
            name = field[0] if index else _text(&p, end)
            value = None if name is None else _text(&p, end)
            if value is None or not is_allowed(name) or (name == "te" and value != "trailers"):
                return None
            field = name, value
        if 0x40 <= first < 0x80:
            added.append(field)
            free_bytes -= _size(field)
            while free_bytes < 0:
                if kept <= FIRST_DYNAMIC:
                    return None
                kept -= 1
                free_bytes += _size(table[kept])
        fields.append(field)
    cdef Block block = Block.__new__(Block)
    block.fields, block.added, block.table = fields, added, table
    block.kept, block.free_bytes = kept, free_bytes
    return block


def decode_usual(bytes data not None, list table not None, Py_ssize_t free_bytes):
    cdef const uint8_t *p = data
    cdef Block block = decode(p, p + len(data), table, free_bytes)
    if block is None:
        return None
    block.commit()
    return block.fields, block.free_bytes
