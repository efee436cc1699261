# Header blocks of HTTP/2 (RFC 7541).

from ._bytes cimport uint8_t

cdef class Block:
    cdef list fields, added, table
    cdef Py_ssize_t kept, free_bytes
    # Add the block's new fields to the table, and evict old ones.
    cdef int commit(self) except -1

# Decode a block without changing the table; None unless it is valid, and its fields are printable.
cdef Block decode(const uint8_t *p, const uint8_t *end, list table, Py_ssize_t free_bytes)
