# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twin of `gather_cached` in `dledger/disk.py`; the kernel copies each range to its place."""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdlib cimport qsort

from ._bytes cimport int64_t

cdef extern from *:
    """
    #include <sys/uio.h>

    #ifdef RWF_NOWAIT
    #define read_cached(fd, parts, count, offset) preadv2(fd, parts, count, offset, RWF_NOWAIT)
    #else
    #define read_cached(fd, parts, count, offset) -1
    #endif
    """
    struct iovec:
        void *iov_base
        size_t iov_len
    Py_ssize_t read_cached(int fd, const iovec *parts, int count, int64_t offset)

cdef enum:
    # Copying the bytes between two ranges is cheaper than another system call up to this size.
    MAX_GAP_BYTES = 16384
    MAX_PARTS = 384

# Receives the gaps; it is never read.
cdef char discarded[MAX_GAP_BYTES]


# Where a header starts in the log, the size of the range behind it, and their places in the result.
cdef struct Range:
    int64_t pos, size, head_at, data_at


# One system call: it reads from `start` to `end` of the log, in the file that starts at `base`.
cdef struct Read:
    int fd
    int count
    int64_t base, start, end
    iovec parts[MAX_PARTS]


cdef inline void _add(Read *read, char *into, int64_t size) noexcept:
    if size:
        read.parts[read.count] = iovec(into, size)
        read.count += 1
        read.end += size


cdef bint _perform(Read *read) noexcept:
    """Make the system call, if there is something to read; return whether it read everything."""
    cdef int count = read.count
    read.count = 0
    if not count:
        return True
    return read_cached(read.fd, read.parts, count, read.start - read.base) == read.end - read.start


cdef int _by_position(const void *a, const void *b) noexcept nogil:
    cdef int64_t first = (<const Range *>a).pos, second = (<const Range *>b).pos
    return (first > second) - (first < second)


@cython.binding(True)  # it is used as a method
def gather_cached(disk, fds, int64_t segment_bytes, ranges, int64_t head_bytes, /):
    cdef int64_t pos, size, total = 0
    cdef Py_ssize_t n
    cdef Read read
    cdef tuple places = tuple(ranges)
    cdef bytearray memory = bytearray(len(places) * sizeof(Range))
    cdef Range *ordered = <Range *>PyByteArray_AS_STRING(memory)
    if not disk.can_ask_cache or segment_bytes < 1 or head_bytes < 0:
        return None
    for n, place in enumerate(places):
        pos, size = place[0], place[1]
        if pos < head_bytes or size < 1:
            return None
        if size > segment_bytes - (pos - head_bytes) % segment_bytes - head_bytes:
            return None
        ordered[n] = Range(pos - head_bytes, size, n * head_bytes, total)
        total += size
    cdef bytes heads = PyBytes_FromStringAndSize(NULL, len(places) * head_bytes)
    cdef bytes data = PyBytes_FromStringAndSize(NULL, total)
    # The records of different queues alternate in the log, so one call can read many of them.
    qsort(ordered, len(places), sizeof(Range), _by_position)
    read.count, read.base, read.end = 0, -1, 0
    for n in range(len(places)):
        pos = ordered[n].pos
        if (
            not read.count
            or read.count + 3 > MAX_PARTS
            or not 0 <= pos - read.end <= MAX_GAP_BYTES
            or pos - read.base >= segment_bytes
        ):
            if not _perform(&read):
                return None
            if pos - pos % segment_bytes != read.base:
                read.base = pos - pos % segment_bytes
                fd = fds.get(read.base)
                if fd is None:
                    return None
                read.fd = fd
            read.start = read.end = pos
        _add(&read, discarded, pos - read.end)
        _add(&read, PyBytes_AS_STRING(heads) + ordered[n].head_at, head_bytes)
        _add(&read, PyBytes_AS_STRING(data) + ordered[n].data_at, ordered[n].size)
    return (heads, data) if _perform(&read) else None
