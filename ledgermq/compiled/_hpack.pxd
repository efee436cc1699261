# Header blocks of HTTP/2 (RFC 7541).

from ._bytes cimport Text, uint8_t, uint16_t

cdef enum:
    TABLE_BYTES = 4096
    # A field counts with this many bytes more than its text.
    FIELD_BYTES = 32
    MAX_ENTRIES = 128
    MAX_FIELDS = 64
    SCRATCH_BYTES = 4096

cdef struct Field:
    Text name
    Text value

# A field of the table; its value follows its name.
cdef struct Entry:
    uint16_t at
    uint16_t name_bytes
    uint16_t value_bytes

# A decoded block. Its fields point into the block's bytes, `scratch`, and the unchanged table.
cdef struct Block:
    int count
    Field fields[MAX_FIELDS]
    # The positions of the fields that join the table.
    int added_count
    uint8_t added[MAX_FIELDS]
    Py_ssize_t scratch_bytes
    uint8_t scratch[SCRATCH_BYTES]

cdef class HeaderTable:
    # `_entries` is a ring that starts with the oldest; their texts end at `_text_end`.
    cdef int _oldest, _count, _text_end, _used_bytes, _max_bytes
    cdef Entry _entries[MAX_ENTRIES]
    cdef uint8_t _text[TABLE_BYTES]
    # Decode without changing the table; False unless the block is valid, small and printable.
    cdef bint decode(self, const uint8_t *p, const uint8_t *end, Block *block) except -1
    # Add the new fields of a block. That invalidates its `fields`.
    cdef void commit(self, const Block *block) noexcept
    cdef Field _field(self, int newer) noexcept
    cdef void _add(self, const Field *field) noexcept
    cdef void _evict(self, Py_ssize_t room) noexcept


cdef inline str decoded(Text text):
    return text.start[:text.size].decode("latin-1")
