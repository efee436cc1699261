# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twin of `proxy/http2/header_table.py`."""

from cpython.bytes cimport PyBytes_AS_STRING
from libc.string cimport memcpy, memmove, strchr

from ._bytes cimport equals

# Set by `twin_in`.
static_fields = huffman_steps = None

cdef enum:
    FIRST_DYNAMIC = 62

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


cdef bint _expand(Text *text, Block *block) except -1:
    """Replace Huffman code by its text in the block's scratch space."""
    cdef const Step *steps = <const Step *><const uint8_t *><bytes?>huffman_steps
    cdef Step step = Step(0, 0, False, False, True)
    cdef uint8_t *q = block.scratch + block.scratch_bytes
    cdef Py_ssize_t n, count = 0
    if 2 * text.size > SCRATCH_BYTES - block.scratch_bytes:  # half a byte yields at most one
        return False
    for n in range(2 * text.size):
        step = steps[step.state << 4 | (text.start[n >> 1] >> (0 if n & 1 else 4) & 0xF)]
        if step.fails:
            return False
        q[count] = step.symbol
        count += step.emits
    text[0] = Text(q, count)
    block.scratch_bytes += count
    return step.may_end != 0


cdef bint _read_text(const uint8_t **at, const uint8_t *end, Text *text, Block *block) except -1:
    """Read a string; False unless it is printable ASCII, without a space at either end."""
    cdef bint is_coded = at[0] != end and at[0][0] >= 0x80
    cdef Py_ssize_t n, size = _integer(at, end, 0x7F)
    if not 0 <= size <= end - at[0]:
        return False
    text[0] = Text(at[0], size)
    at[0] += size
    if is_coded and not _expand(text, block):
        return False
    for n in range(text.size):
        if not c' ' <= text.start[n] <= c'~':
            return False
    return text.size == 0 or text.start[0] != c' ' != text.start[text.size - 1]


cdef bint _save(Text *text, Block *block) noexcept:
    """Move a text to the block's scratch space, so that it outlasts changes of the table."""
    if text.size > SCRATCH_BYTES - block.scratch_bytes:
        return False
    text.start = <uint8_t *>memcpy(block.scratch + block.scratch_bytes, text.start, text.size)
    block.scratch_bytes += text.size
    return True


cdef bint _is_allowed(const Field *field) noexcept:
    """Whether a request may have a field with a printable value (RFC 9113 §8.2 and §8.3)."""
    cdef Text name = field.name
    cdef Py_ssize_t n
    cdef uint8_t c
    if name.size and name.start[0] == c':':
        return (
            equals(name, b":method") or equals(name, b":scheme") or equals(name, b":path")
            or equals(name, b":authority")
        )
    for n in range(name.size):
        c = name.start[n]
        if not (c'a' <= c <= c'z' or c == c'-' or (c and strchr(b"0123456789!#$%&'*+.^_`|~", c))):
            return False
    return name.size != 0 and not (
        equals(name, b"connection") or equals(name, b"keep-alive") or equals(name, b"upgrade")
        or equals(name, b"proxy-connection") or equals(name, b"transfer-encoding")
        or (equals(name, b"te") and not equals(field.value, b"trailers"))
    )


cdef Text _text_of(bytes data):
    return Text(<const uint8_t *>PyBytes_AS_STRING(data), len(data))


cdef Field _static(Py_ssize_t index) except *:
    name, value = (<list?>static_fields)[index]
    return Field(_text_of(name), _text_of(value))


cdef inline Py_ssize_t _size(Field field) noexcept:
    return field.name.size + field.value.size + FIELD_BYTES


cdef class HeaderTable:
    """The table of one connection, in one piece of memory."""

    def __cinit__(self):
        self._max_bytes = TABLE_BYTES

    def get(self, Py_ssize_t index):
        if not 0 <= index < FIRST_DYNAMIC + self._count:
            raise IndexError(index)
        cdef Field field = _static(index) if index < FIRST_DYNAMIC else self._field(index - FIRST_DYNAMIC)
        return decoded(field.name), decoded(field.value)

    def add(self, str name not None, str value not None):
        cdef bytes name_bytes = name.encode("latin-1"), value_bytes = value.encode("latin-1")
        cdef Field field = Field(_text_of(name_bytes), _text_of(value_bytes))
        self._add(&field)

    def resize(self, int max_bytes):
        self._max_bytes = max(min(max_bytes, TABLE_BYTES), 0)
        self._evict(0)

    def decode_usual(self, bytes data not None):
        cdef const uint8_t *p = data
        cdef Block block
        if not self.decode(p, p + len(data), &block):
            return None
        fields = [(decoded(f.name), decoded(f.value)) for f in block.fields[:block.count]]
        self.commit(&block)
        return fields

    cdef Field _field(self, int newer) noexcept:
        """Return the field that has so many newer ones."""
        cdef Entry entry = self._entries[(self._oldest + self._count - 1 - newer) % MAX_ENTRIES]
        cdef const uint8_t *name = self._text + entry.at
        return Field(Text(name, entry.name_bytes), Text(name + entry.name_bytes, entry.value_bytes))

    cdef void _evict(self, Py_ssize_t room) noexcept:
        while self._count and self._used_bytes + room > self._max_bytes:
            self._used_bytes -= _size(self._field(self._count - 1))
            self._oldest, self._count = (self._oldest + 1) % MAX_ENTRIES, self._count - 1

    cdef void _add(self, const Field *field) noexcept:
        cdef int n, unused
        self._evict(_size(field[0]))
        if _size(field[0]) > self._max_bytes:
            return
        if self._text_end + field.name.size + field.value.size > TABLE_BYTES:
            unused = self._entries[self._oldest].at if self._count else self._text_end
            self._text_end -= unused
            memmove(self._text, self._text + unused, self._text_end)
            for n in range(self._count):
                self._entries[(self._oldest + n) % MAX_ENTRIES].at -= unused
        n = (self._oldest + self._count) % MAX_ENTRIES
        self._entries[n] = Entry(self._text_end, field.name.size, field.value.size)
        memcpy(self._text + self._text_end, field.name.start, field.name.size)
        memcpy(self._text + self._text_end + field.name.size, field.value.start, field.value.size)
        self._text_end += field.name.size + field.value.size
        self._used_bytes += _size(field[0])
        self._count += 1

    cdef bint decode(self, const uint8_t *p, const uint8_t *end, Block *block) except -1:
        # So far, the block has left so many of the table's fields, and so much room.
        cdef Py_ssize_t index, newer, kept = self._count, free_bytes = self._max_bytes - self._used_bytes
        cdef uint8_t first
        cdef Field *field
        block.count = block.added_count = block.scratch_bytes = 0
        while p != end:
            first, field = p[0], block.fields + block.count
            index = _integer(&p, end, 0x7F if first >= 0x80 else 0x3F if first >= 0x40 else 0x0F)
            newer = index - FIRST_DYNAMIC
            if first == 0x80 or 0x20 <= first < 0x40 or index < 0 or block.count == MAX_FIELDS:
                return False
            if newer < 0:
                field[0] = _static(index)
            elif newer < block.added_count:
                field[0] = block.fields[block.added[block.added_count - 1 - newer]]
            elif newer < block.added_count + kept:
                field[0] = self._field(newer - block.added_count)
            else:
                return False
            if first < 0x80 and not (
                (index != 0 or _read_text(&p, end, &field.name, block))
                and _read_text(&p, end, &field.value, block)
                and _is_allowed(field)
            ):
                return False
            if 0x40 <= first < 0x80:
                free_bytes -= _size(field[0])
                while free_bytes < 0 < kept:
                    kept -= 1
                    free_bytes += _size(self._field(kept))
                if free_bytes < 0 or not _save(&field.name, block):
                    return False
                block.added[block.added_count] = block.count
                block.added_count += 1
            block.count += 1
        return True

    cdef void commit(self, const Block *block) noexcept:
        cdef int n
        for n in range(block.added_count):
            self._add(block.fields + block.added[n])
