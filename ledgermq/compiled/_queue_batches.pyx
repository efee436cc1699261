# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `broker/queues/queue_batches.py`, and of `may_have_internal` in `member_changes.py`."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from cpython.object cimport PyObject
from libc.string cimport memcmp

from ._bytes cimport int32_t, int64_t, load32, load64, store32, store64, uint8_t, uint32_t
from ._entry cimport (
    ENTRY_HEADER_BYTES, entry_index, entry_pos, entry_size, entry_term, is_whole_entry,
)
from ._record cimport (
    PHYSICAL_OFFSET_AT, PREPARED, ROLLBACK, TRANSACTION_MASK, Record, Value, is_internal, java_hash,
    last_value, read_record,
)

cdef enum:
    UNIT_BYTES = 20
    RECENT = 256

# Set by `twin_in`.
QueueBatch = QueueBatches = None

# Creates a named tuple without calling Python code.
cdef object _new_tuple = tuple.__new__


# A message: the position of its queue in `_Found.queues`, and its consume queue unit.
cdef struct Unit:
    uint32_t queue
    uint32_t size
    int64_t offset
    int64_t code

cdef struct Queue:
    const uint8_t *topic
    uint32_t topic_bytes
    int32_t queue_id
    int64_t log_index
    int64_t first
    int64_t count
    uint8_t *next_unit
    PyObject *codes


cdef class _Found:
    """The messages and queues read so far."""

    cdef Unit *units
    cdef Queue *queues
    cdef Py_ssize_t count, room, queue_count, queue_room
    # Latest store time.
    cdef int64_t store_ms
    # A cache of queue numbers, by a hash of topic and queue id.
    cdef uint32_t recent[RECENT]
    # (topic, queue id) -> number of the queue, in the order of the numbers.
    cdef dict numbers

    def __cinit__(self):
        self.numbers = {}

    def __dealloc__(self):
        PyMem_Free(self.units)
        PyMem_Free(self.queues)

    cdef int make_room(self) except -1:
        if self.count == self.room:
            self.room = 2 * self.room + 64
            units = <Unit *>PyMem_Realloc(self.units, self.room * sizeof(Unit))
            if units == NULL:
                raise MemoryError
            self.units = units
        if self.queue_count == self.queue_room:
            self.queue_room = 2 * self.queue_room + 16
            queues = <Queue *>PyMem_Realloc(self.queues, self.queue_room * sizeof(Queue))
            if queues == NULL:
                raise MemoryError
            self.queues = queues
        return 0

    cdef bint add(self, Record *record, uint32_t size, int64_t pos, int64_t index, codes) except -1:
        """Add the message of a record; return False if the caller must dispatch it by itself.

        Args:
            record: the record.
            size: its size in bytes.
            pos: its physical offset.
            index: index of its entry, or its physical offset in a log without entries.
            codes: computes tags codes.
        """
        cdef Py_ssize_t number
        cdef Queue *queue
        if not _is_queued(record):
            return False
        self.make_room()
        try:
            number = self.number_of(record, index)
        except UnicodeDecodeError:
            return False
        queue = &self.queues[number]
        if record.queue_offset != queue.first + queue.count:
            return False
        self.units[self.count] = Unit(<uint32_t>number, size, pos, _tags_code(record, codes))
        if self.count == 0 or record.store_ms > self.store_ms:
            self.store_ms = record.store_ms
        self.count += 1
        queue.count += 1
        return True

    cdef Py_ssize_t number_of(self, Record *r, int64_t index) except -1:
        """Return the number of the record's queue; UnicodeDecodeError: its topic is not UTF-8."""
        cdef uint32_t slot = <uint32_t>r.queue_id + r.topic_bytes
        cdef Py_ssize_t number
        cdef Queue *queue
        if r.topic_bytes:
            slot += 31 * r.topic[r.topic_bytes - 1]
        slot %= RECENT
        number = self.recent[slot]
        if number < self.queue_count:
            queue = &self.queues[number]
            if queue.queue_id == r.queue_id and queue.topic_bytes == r.topic_bytes:
                if memcmp(queue.topic, r.topic, r.topic_bytes) == 0:
                    return number
        key = (r.topic[:r.topic_bytes].decode(), r.queue_id)
        found = self.numbers.get(key)
        if found is None:
            number = self.numbers[key] = self.queue_count
            self.queues[number] = Queue(
                r.topic, r.topic_bytes, r.queue_id, index, r.queue_offset, 0, NULL, NULL
            )
            self.queue_count += 1
        else:
            number = found
        self.recent[slot] = <uint32_t>number
        return number

    cdef dict by_queue(self):
        """Return a `QueueBatch` for each queue that has new messages."""
        cdef Py_ssize_t n
        cdef Queue *queue
        cdef Unit *unit
        cdef bytes units
        cdef list codes
        cdef dict made = {}
        for key, number in self.numbers.items():
            queue = &self.queues[<Py_ssize_t>number]
            if queue.count:
                units = PyBytes_FromStringAndSize(NULL, queue.count * UNIT_BYTES)
                codes = [0] * queue.count
                made[key] = _new_tuple(QueueBatch, (queue.log_index, queue.first, units, codes))
                # `made` keeps them alive.
                queue.next_unit, queue.codes = <uint8_t *>PyBytes_AS_STRING(units), <PyObject *>codes
                queue.count = 0
        for n in range(self.count):
            unit = &self.units[n]
            queue = &self.queues[unit.queue]
            queue.next_unit = store64(
                store32(store64(queue.next_unit, unit.offset), unit.size), unit.code
            )
            if unit.code:
                (<list>queue.codes)[queue.count] = unit.code
            queue.count += 1
        return made


def read_batches(bytes data not None, Py_ssize_t at, int64_t log_index, codes):
    cdef Py_ssize_t end = PyBytes_GET_SIZE(data)
    cdef const uint8_t *start = <const uint8_t *>PyBytes_AS_STRING(data)
    cdef const uint8_t *p
    cdef Record record
    cdef int64_t size, pos, term = 0, end_pos = 0
    cdef _Found found = _Found()
    cdef int64_t index = log_index
    while 0 <= at < end and is_whole_entry(start + at, end - at):
        p = start + at
        size, pos = entry_size(p) - ENTRY_HEADER_BYTES, entry_pos(p) + ENTRY_HEADER_BYTES
        if entry_index(p) != index or not read_record(p + ENTRY_HEADER_BYTES, size, &record):
            break
        if not found.add(&record, <uint32_t>size, pos, index, codes):
            break
        term, end_pos = entry_term(p), pos + size
        index += 1
        at += entry_size(p)
    if not found.count:
        return None
    return _new_tuple(QueueBatches, (found.by_queue(), index - 1, end_pos, term, found.store_ms)), at


def read_record_batches(bytes data not None, int64_t pos, codes):
    cdef Py_ssize_t at = 0, end = PyBytes_GET_SIZE(data)
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data)
    cdef Record record
    cdef int64_t size, last = 0
    cdef _Found found = _Found()
    while at + PHYSICAL_OFFSET_AT + 8 <= end:
        size = <int32_t>load32(p + at)
        if size <= 0 or at + size > end or not read_record(p + at, size, &record):
            break
        if <int64_t>load64(p + at + PHYSICAL_OFFSET_AT) != pos + at:
            break
        if not found.add(&record, <uint32_t>size, pos + at, pos + at, codes):
            break
        last = pos + at
        at += size
    if not found.count:
        return None
    return QueueBatches(found.by_queue(), last, pos + at, 0, found.store_ms)


def may_have_internal(bytes entries not None):
    cdef Py_ssize_t at = 0, end = PyBytes_GET_SIZE(entries)
    cdef int64_t size
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(entries)
    cdef Record record
    while at < end:
        if not is_whole_entry(p + at, end - at):
            return True
        size = entry_size(p + at)
        if not read_record(p + at + ENTRY_HEADER_BYTES, size - ENTRY_HEADER_BYTES, &record):
            return True
        if is_internal(&record):
            return True
        at += size
    return False


cdef bint _is_queued(Record *record):
    cdef int32_t kind = record.sys_flag & TRANSACTION_MASK
    return kind != PREPARED and kind != ROLLBACK and not is_internal(record)


cdef int64_t _tags_code(Record *record, object codes) except? -1:
    cdef Value tag = last_value(record, b"TAGS\x01", 5, False)
    cdef bint is_ascii = True
    cdef int64_t code
    if tag.start == NULL:
        return 0
    code = <int32_t>java_hash(tag.start, tag.size, 0, &is_ascii)
    if is_ascii:
        return code
    return codes.of(record.properties[:record.properties_bytes])
