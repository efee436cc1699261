# A parsed record, which points into its bytes; remoting/message/record.py describes the layout.

from libc.string cimport memcmp

from ._bytes cimport int32_t, int64_t, load32, uint8_t, uint32_t

cdef enum:
    # Positions in every record.
    MAGIC_AT = 4
    CRC_AT = 8
    FLAG_AT = 16
    PHYSICAL_OFFSET_AT = 28
    BORN_TIME_AT = 40
    BORN_HOST_AT = 48
    # Positions in a record with IPv4 hosts, and the size of such a host.
    STORE_HOST_AT = 64
    RECONSUME_TIMES_AT = 72
    PREPARED_OFFSET_AT = 76
    BODY_SIZE_AT = 84
    BODY_AT = 88
    HOST_BYTES = 8
    # Bits of the system flag.
    COMPRESSED = 0x1
    HOST_FLAGS = 0x30
    TRANSACTION_MASK = 0xC
    PREPARED = 0x4
    ROLLBACK = 0xC
    # The property of broker/log/record_checksum.py, and its name with the separator.
    CHECKSUM_BYTES = 34
    CHECKSUM_NAME_BYTES = 9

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

# `sealed` in place, and `is_damaged`, of broker/log/record_checksum.py.
cdef void seal(uint8_t *p, int64_t size) noexcept nogil
cdef bint fails_checksum(const uint8_t *p, int64_t size) noexcept nogil


cdef inline bint is_checksum(const uint8_t *p) noexcept nogil:
    """Whether the name of a master's checksum is at `p`."""
    return (
        memcmp(p, b"__LMCRC#\x01", CHECKSUM_NAME_BYTES) == 0
        or memcmp(p, b"__CRC32#\x01", CHECKSUM_NAME_BYTES) == 0
    )


cdef inline bint is_v4(const uint8_t *p, const Record *record) noexcept nogil:
    """Whether the record at `p` has IPv4 hosts, and one byte for the length of its topic."""
    return load32(p + MAGIC_AT) == 0xDAA320A7U and not record.sys_flag & HOST_FLAGS


cdef inline bint is_internal(const Record *record) noexcept nogil:
    """Whether the record belongs to `INTERNAL_TOPIC` of broker/state/topics.py."""
    return record.topic_bytes == 21 and memcmp(record.topic, b"RMQ_SYS_LEDGERMQ_META", 21) == 0
