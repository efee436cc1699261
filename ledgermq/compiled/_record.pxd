# A parsed record, which points into its bytes; remoting/message/record.py describes the layout.

from libc.string cimport memcmp

from ._bytes cimport int32_t, int64_t, uint8_t, uint32_t

cdef enum:
    # Offset of the physical offset; size, magic, CRC, queue id, flag and queue offset precede it.
    PHYSICAL_OFFSET_AT = 28
    # Bits of the system flag.
    TRANSACTION_MASK = 0xC
    PREPARED = 0x4
    ROLLBACK = 0xC

cdef struct Record:
    const uint8_t *topic
    uint32_t topic_bytes
    const uint8_t *properties
    uint32_t properties_bytes
    int32_t queue_id
    int64_t queue_offset
    int32_t sys_flag
    int64_t store_ms

# A property's value; `start` is NULL if the message does not have the property.
cdef struct Value:
    const uint8_t *start
    uint32_t size

# Read the record at `p`; return False unless it is complete and has exactly `size` bytes.
cdef bint read_record(const uint8_t *p, int64_t size, Record *record) noexcept nogil

# Return the last value of a property, or with `filled` the last non-empty one. `name` includes the
# separator \x01.
cdef Value last_value(Record *record, const char *name, uint32_t name_bytes, bint filled) noexcept nogil

# Java's String.hashCode of an ASCII text, continued from `value`. It sets `is_ascii` to False if the
# text is not ASCII; the result is then invalid.
cdef uint32_t java_hash(
    const uint8_t *text, uint32_t size, uint32_t value, bint *is_ascii
) noexcept nogil


cdef inline bint is_internal(const Record *record) noexcept nogil:
    """Whether the record belongs to `INTERNAL_TOPIC` of broker/state/topics.py."""
    return record.topic_bytes == 21 and memcmp(record.topic, b"RMQ_SYS_LEDGERMQ_META", 21) == 0
