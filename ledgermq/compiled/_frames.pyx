# cython: language_level=3, boundscheck=False, wraparound=False
"""Twin of `split_frames` in `base/net/splitter.py`."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

from ._bytes cimport int64_t, load32, uint8_t


def split_frames(bytes data not None, int64_t at, int64_t max_frame_bytes, list frames not None):
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data)
    cdef int64_t end = PyBytes_GET_SIZE(data), size
    while 0 <= at <= end - 4:
        size = load32(p + at)
        if size > max_frame_bytes or at + 4 + size > end:
            break
        frames.append(p[at + 4:at + 4 + size])
        at += 4 + size
    return at
