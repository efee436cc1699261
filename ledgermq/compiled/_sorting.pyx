# cython: language_level=3, boundscheck=False, wraparound=False
"""Twin of `EntrySorter` in `broker/archive/sorting.py`."""

from cpython.buffer cimport PyBUF_SIMPLE, PyBUF_WRITABLE, Py_buffer, PyBuffer_Release, PyObject_GetBuffer
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.string cimport memcmp, memcpy

from ._bytes cimport int32_t, int64_t, load32, store32, uint8_t, uint32_t
from ._checksum cimport crc32
from ._entry cimport ENTRY_HEADER_BYTES, entry_index, entry_size, is_whole_entry
from ._record cimport PREPARED, ROLLBACK, TRANSACTION_MASK, Record, read_record

cdef enum:
    ROW_BYTES = 8

cdef struct Block:
    int32_t queue_id
    int64_t first_offset
    int64_t count
    int64_t first_index
    int64_t first_ms
    int64_t last_ms
    int64_t size
    # Set by `allocate`: the object, its next row, and the block's start in it.
    uint8_t *content
    uint8_t **next_row
    int64_t at
    int64_t filled
    uint32_t crc


cdef void *_grown(void *array, size_t size) except NULL:
    array = PyMem_Realloc(array, size or 1)
    if array == NULL:
        raise MemoryError
    return array


cdef class _Held:
    """Keeps the memory of a buffer valid."""

    cdef Py_buffer view

    def __cinit__(self, buffer, int flags):
        PyObject_GetBuffer(buffer, &self.view, flags)

    def __dealloc__(self):
        PyBuffer_Release(&self.view)


cdef class EntrySorter:
    cdef int64_t block_bytes, filled_bytes
    cdef Block *found
    # The block number of each entry.
    cdef uint32_t *numbers
    # The next row of each object's position table.
    cdef uint8_t **next_rows
    cdef Py_ssize_t block_count, block_room, count, room, filled_entries
    # The topic of each block; the `_Held` content of each object.
    cdef list topics, contents
    # Topic -> queue id -> number of the queue's last block; and the same for the last entry's topic.
    cdef dict open_by_topic, open_blocks
    cdef bytes topic

    def __cinit__(self, int64_t block_bytes):
        self.block_bytes = block_bytes
        self.topics, self.contents, self.open_blocks, self.topic = [], [], {}, b""
        self.open_by_topic = {b"": self.open_blocks}

    def __dealloc__(self):
        PyMem_Free(self.found)
        PyMem_Free(self.numbers)
        PyMem_Free(self.next_rows)

    def measure(self, chunk):
        cdef _Held held = _Held(chunk, PyBUF_SIMPLE)
        cdef const uint8_t *p = <const uint8_t *>held.view.buf
        cdef const uint8_t *end = p + held.view.len
        cdef Record record
        cdef Block *block
        if self.next_rows != NULL:
            raise ValueError("the blocks are allocated already")
        while p < end:
            if not is_whole_entry(p, end - p) or not _read(p, &record):
                raise ValueError("an entry has no record")
            if self.count == self.room:
                self.numbers = <uint32_t *>_grown(self.numbers, (2 * self.room + 64) * 4)
                self.room = 2 * self.room + 64
            self.numbers[self.count] = self.block_for(&record, entry_index(p))
            block = &self.found[self.numbers[self.count]]
            block.count += 1
            block.size += entry_size(p)
            block.last_ms = record.store_ms
            self.count += 1
            p += entry_size(p)

    cdef Py_ssize_t block_for(self, Record *r, int64_t index) except -1:
        cdef Block *block
        cdef Py_ssize_t number
        if r.topic_bytes != len(self.topic) or memcmp(r.topic, <char *>self.topic, r.topic_bytes):
            self.topic = r.topic[:r.topic_bytes]
            self.open_blocks = self.open_by_topic.setdefault(self.topic, {})
        number = self.open_blocks.get(r.queue_id, -1)
        if number >= 0:
            block = &self.found[number]
            if block.size < self.block_bytes:
                if not r.topic_bytes or r.queue_offset == block.first_offset + block.count:
                    return number
        number = self.block_count
        if number == self.block_room:
            self.found = <Block *>_grown(self.found, (2 * number + 16) * sizeof(Block))
            self.block_room = 2 * number + 16
        self.topics.append(self.topic.decode())
        self.found[number] = Block(
            r.queue_id, r.queue_offset, 0, index, r.store_ms, 0, 0, NULL, NULL, 0, 0, 0
        )
        self.block_count += 1
        self.open_blocks[r.queue_id] = number
        return number

    def blocks(self):
        cdef Block b
        made = []
        for topic, number in zip(self.topics, range(self.block_count)):
            b = self.found[<Py_ssize_t>number]
            made.append(
                (topic, b.queue_id, b.first_offset, b.count, b.first_index, b.first_ms, b.last_ms, b.size)
            )
        return made

    def allocate(self, list objects not None, take):
        cdef Py_ssize_t n, number
        cdef int64_t size, count
        cdef Block *block
        cdef _Held held
        listed = sorted([item for numbers in objects for item in numbers])
        if self.next_rows != NULL or listed != list(range(self.block_count)):
            raise ValueError("each block must be in one object")
        self.next_rows = <uint8_t **>_grown(NULL, len(objects) * sizeof(uint8_t *))
        tables_at, sizes = [], []
        for numbers in objects:
            size = count = 0
            for number in numbers:
                block = &self.found[number]
                block.at = size
                size, count = size + block.size, count + block.count
            tables_at.append(size)
            sizes.append(size + count * ROW_BYTES)
        contents = take(sizes[:])
        for n, (numbers, content) in enumerate(zip(objects, contents, strict=True)):
            held = _Held(content, PyBUF_WRITABLE)
            if held.view.len != sizes[n]:
                raise ValueError("a buffer has the wrong size")
            self.contents.append(held)
            self.next_rows[n] = <uint8_t *>held.view.buf + <int64_t>tables_at[n]
            for number in numbers:
                self.found[number].content = <uint8_t *>held.view.buf
                self.found[number].next_row = &self.next_rows[n]
        return contents

    def fill(self, chunk):
        cdef _Held held = _Held(chunk, PyBUF_SIMPLE)
        cdef const uint8_t *p = <const uint8_t *>held.view.buf
        cdef const uint8_t *end = p + held.view.len
        with nogil:
            while p < end and self.copy(p, end - p):
                p += entry_size(p)
        if p < end:
            raise ValueError("these are not the measured entries")

    cdef bint copy(self, const uint8_t *entry, int64_t available) noexcept nogil:
        cdef Block *block
        cdef int64_t size, at
        if self.filled_entries == self.count or not is_whole_entry(entry, available):
            return False
        block, size = &self.found[self.numbers[self.filled_entries]], entry_size(entry)
        if block.content == NULL or size > block.size - block.filled:
            return False
        at = block.at + block.filled
        memcpy(block.content + at, entry, size)
        block.next_row[0] = store32(store32(block.next_row[0], self.filled_bytes), at)
        block.crc = crc32(block.crc, entry, size)
        block.filled += size
        self.filled_entries += 1
        self.filled_bytes += size
        return True

    def finish(self):
        cdef Block *block
        cdef Py_ssize_t number
        places = []
        for number in range(self.block_count):
            block = &self.found[number]
            if block.filled != block.size or self.filled_entries != self.count:
                raise ValueError("these are not the measured entries")
            places.append((block.at, block.size, block.crc))
        return places


cdef bint _read(const uint8_t *entry, Record *record) noexcept:
    """Read an entry's record; one that belongs to no queue gets the topic "" and zeros."""
    cdef const uint8_t *p = entry + ENTRY_HEADER_BYTES
    cdef int64_t room = entry_size(entry) - ENTRY_HEADER_BYTES
    cdef int32_t kind
    if room < 4 or load32(p) > room or not read_record(p, load32(p), record):
        return False
    kind = record.sys_flag & TRANSACTION_MASK
    if kind == PREPARED or kind == ROLLBACK or not record.topic_bytes:
        record.topic_bytes = record.queue_id = record.queue_offset = 0
    return True
