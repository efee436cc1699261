# cython: language_level=3
"""Twin of `crc32` in `base/checksum.py`."""

from cpython.buffer cimport PyBUF_SIMPLE, Py_buffer, PyBuffer_Release, PyObject_GetBuffer

from ._checksum cimport crc32 as checksum, uint8_t, uint32_t

cdef enum:
    # Release the GIL for data of at least this size; smaller data takes a few µs at most.
    LONG_BYTES = 16384


def crc32(data, uint32_t value=0, /):
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    if view.len < LONG_BYTES:
        value = checksum(value, <const uint8_t *>view.buf, view.len)
    else:
        with nogil:
            value = checksum(value, <const uint8_t *>view.buf, view.len)
    PyBuffer_Release(&view)
    return value
