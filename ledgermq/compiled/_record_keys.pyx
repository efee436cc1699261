# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `broker/key_index/record_keys.py`, and of `chain_entries` in `index_builder.py`."""

from cpython.buffer cimport (
    PyBUF_ANY_CONTIGUOUS, PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer,
)
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.string cimport memchr, memcmp, memcpy

from ._bytes cimport int32_t, int64_t, load32, load64, store32, store64, uint8_t, uint32_t
from ._entry cimport ENTRY_HEADER_BYTES, entry_pos, entry_size, is_whole_entry
from ._record cimport (
    PHYSICAL_OFFSET_AT, ROLLBACK, TRANSACTION_MASK, Record, is_internal, java_hash, read_record,
)

cdef extern from *:
    """
    #ifdef __GNUC__
    #define prefetch(p) __builtin_prefetch(p, 1)
    #else
    #define prefetch(p) ((void) (p))
    #endif
    """
    void prefetch(void *p) nogil

cdef enum:
    KEY_BYTES = 20
    ENTRY_BYTES = 20
    PAGE_SLOTS = 1024
    # Prefetch the slot of the key this far ahead: the slots take 20 MB, so most are cache misses.
    AHEAD = 8
    MAX_SECONDS = 0x7FFFFFFF

# Set by `twin_in`.
RecordKeys = pure_read_keys = cut_short = None


cdef class _Keys:
    """The packed keys found so far."""

    cdef uint8_t *packed
    cdef Py_ssize_t size, room
    cdef list unreadable
    # The topic of the last record, and the hash of "topic#".
    cdef const uint8_t *topic
    cdef uint32_t topic_bytes, prefix

    def __cinit__(self):
        self.unreadable = []

    def __dealloc__(self):
        PyMem_Free(self.packed)

    cdef object found(self):
        return RecordKeys(
            PyBytes_FromStringAndSize(<char *>self.packed, self.size), self.unreadable
        )

    cdef uint8_t *grow(self, Py_ssize_t size) except NULL:
        """Append `size` bytes, at least one; return where they start."""
        if self.size + size > self.room:
            self.room = 2 * self.room + size + 4000
            packed = <uint8_t *>PyMem_Realloc(self.packed, self.room)
            if packed == NULL:
                raise MemoryError
            self.packed = packed
        self.size += size
        return self.packed + self.size - size

    cdef int read(self, bytes data, Py_ssize_t begin, Py_ssize_t end, int64_t offset) except -1:
        """Add the keys of the record in `data[begin:end]`, which must be within bounds."""
        cdef Record record
        cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data) + begin
        if not (read_record(p, end - begin, &record) and self.put(&record, offset)):
            self.leave(data, (offset, begin, end))
        return 0

    cdef int leave(self, bytes data, place) except -1:
        """Let the Python version read a record that is damaged or has non-ASCII keys."""
        found = pure_read_keys(data, (place,))
        cdef bytes packed = found.keys
        self.unreadable += found.unreadable
        if packed:
            memcpy(self.grow(len(packed)), PyBytes_AS_STRING(packed), len(packed))
        return 0

    cdef bint put(self, Record *record, int64_t offset) except -1:
        """Add the record's keys; return False, adding nothing, if topic or keys are not ASCII."""
        cdef bint is_ascii = True
        cdef Py_ssize_t before = self.size
        cdef const uint8_t *p = record.properties
        cdef const uint8_t *end = p + record.properties_bytes
        cdef const uint8_t *unique = NULL
        cdef const uint8_t *unique_end = NULL
        cdef const uint8_t *later = NULL
        cdef const uint8_t *later_end = NULL
        cdef const uint8_t *stop
        if record.sys_flag & TRANSACTION_MASK == ROLLBACK:
            return True
        if not self.topic_bytes or record.topic_bytes != self.topic_bytes or memcmp(
            record.topic, self.topic, self.topic_bytes
        ):
            if is_internal(record):
                return True
            self.prefix = 31 * java_hash(record.topic, record.topic_bytes, 0, &is_ascii) + 35  # "#"
            self.topic, self.topic_bytes = record.topic, record.topic_bytes if is_ascii else 0
        while p < end:
            stop = _end_of(p, end, 2)
            # If a name is repeated, its last non-empty value counts.
            if stop - p > 9 and memcmp(p, b"UNIQ_KEY\x01", 9) == 0:
                unique, unique_end = p + 9, stop
            elif stop - p > 5 and memcmp(p, b"KEYS\x01", 5) == 0:
                later, later_end = p + 5, stop
            p = stop + 1
        if unique != NULL:
            self.add(unique, unique_end - unique, record, offset, &is_ascii)
        while later < later_end:
            stop = _end_of(later, later_end, 32)
            if stop > later:
                self.add(later, stop - later, record, offset, &is_ascii)
            later = stop + 1
        if not is_ascii:
            self.size = before
        return is_ascii

    cdef int add(
        self, const uint8_t *key, Py_ssize_t size, Record *record, int64_t offset, bint *is_ascii
    ) except -1:
        cdef uint32_t value = java_hash(key, <uint32_t>size, self.prefix, is_ascii)
        if value == 0x80000000u:
            value = 0
        elif value > 0x80000000u:
            value = 0 - value
        store64(store64(store32(self.grow(KEY_BYTES), value), offset), record.store_ms)
        return 0


cdef inline const uint8_t *_end_of(const uint8_t *p, const uint8_t *end, int separator) noexcept:
    cdef const uint8_t *found = <const uint8_t *>memchr(p, separator, end - p)
    return end if found == NULL else found


def read_keys(bytes data not None, places):
    cdef Py_ssize_t size = PyBytes_GET_SIZE(data), begin, end
    cdef int64_t offset
    cdef _Keys keys = _Keys()
    for place in places:
        offset, begin, end = place
        if 0 <= begin <= end <= size:
            keys.read(data, begin, end, offset)
        else:
            keys.leave(data, place)
    return keys.found()


def read_entry_keys(*batches):
    cdef Py_ssize_t at, end
    cdef int64_t size, pos
    cdef const uint8_t *p
    cdef _Keys keys = _Keys()
    for batch in batches:
        data = <bytes?>batch
        at, end, p = 0, len(data), <const uint8_t *>PyBytes_AS_STRING(data)
        while at < end:
            if not is_whole_entry(p + at, end - at):
                raise cut_short(data, at)
            size, pos = entry_size(p + at), entry_pos(p + at)
            keys.read(data, at + ENTRY_HEADER_BYTES, at + size, pos + ENTRY_HEADER_BYTES)
            at += size
    return keys.found()


def read_record_keys(bytes data not None, int64_t pos):
    cdef Py_ssize_t at = 0, end = PyBytes_GET_SIZE(data)
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data)
    cdef int64_t size, last = 0
    cdef Record record
    cdef _Keys keys = _Keys()
    while at + PHYSICAL_OFFSET_AT + 8 <= end:
        size = <int32_t>load32(p + at)
        if size <= 0 or at + size > end or <int64_t>load64(p + at + PHYSICAL_OFFSET_AT) != pos + at:
            break
        if not read_record(p + at, size, &record):
            break
        last = pos + at
        if not keys.put(&record, last):
            keys.leave(data, (last, at, at + size))
        at += size
    return (keys.found(), last, pos + at) if at else None


def chain_entries(bytes keys not None, numbers, bytearray dirty not None, int32_t number, int64_t begin_ms):
    cdef Py_buffer view
    PyObject_GetBuffer(numbers, &view, PyBUF_WRITABLE | PyBUF_ANY_CONTIGUOUS)
    try:
        return _chain_entries(
            keys, <int32_t *>view.buf, view.len // sizeof(int32_t), dirty, number, begin_ms
        )
    finally:
        PyBuffer_Release(&view)


cdef tuple _chain_entries(
    bytes keys, int32_t *heads, Py_ssize_t slots, bytearray dirty, int32_t number, int64_t begin_ms
):
    cdef Py_ssize_t n, count = PyBytes_GET_SIZE(keys) // KEY_BYTES
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(keys)
    cdef char *pages = PyByteArray_AS_STRING(dirty)
    cdef bytes made = PyBytes_FromStringAndSize(NULL, count * ENTRY_BYTES)
    cdef uint8_t *q = <uint8_t *>PyBytes_AS_STRING(made)
    cdef int32_t before
    cdef uint32_t slot, key_hash, slot_count = <uint32_t>slots
    cdef int64_t store_ms, seconds, used = 0
    if (slots - 1) // PAGE_SLOTS >= PyByteArray_GET_SIZE(dirty):
        raise ValueError(f"{slots} slots have more pages than {len(dirty)}")
    if not 0 < slots < 0x7FFFFFFF:
        raise ValueError(f"{slots} slots")
    for n in range(count):
        if n + AHEAD < count:
            prefetch(&heads[load32(p + AHEAD * KEY_BYTES) % slot_count])
        key_hash, store_ms = load32(p), <int64_t>load64(p + 12)
        if key_hash > 0x7FFFFFFF:
            raise ValueError(f"a hash is never negative: {<int32_t>key_hash}")
        slot = key_hash % slot_count
        before = heads[slot]
        if before == 0:
            used += 1
        heads[slot] = number
        pages[slot // PAGE_SLOTS] = 1
        seconds = (store_ms - begin_ms) // 1000 if store_ms > begin_ms > 0 else 0
        q = store32(q, key_hash)
        q = store64(q, load64(p + 4))
        q = store32(q, <uint32_t>(seconds if seconds < MAX_SECONDS else MAX_SECONDS))
        q = store32(q, <uint32_t>before)
        number += 1
        p += KEY_BYTES
    return made, used
