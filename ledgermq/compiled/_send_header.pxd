# The JSON header of a send.

from ._bytes cimport int32_t, int64_t, uint8_t, uint32_t
from ._record cimport Value

cdef enum:
    MAX_PROPERTIES_BYTES = 0x7FFF

# `topic` and `client` point into the header, `unique` (the unique key) into `properties`. `client`
# is the client's address if a follower has forwarded the send, else empty. With `is_batch` the body
# holds several messages, each with its own properties.
cdef struct Send:
    int32_t opaque
    int32_t queue_id
    int32_t sys_flag
    int32_t flag
    int32_t reconsume_times
    int32_t layout
    int64_t born_ms
    Value topic
    Value client
    # Where the first of the `extFields` starts, and the text of the opaque if there is one.
    const uint8_t *fields
    Value opaque_text
    # Whether it has any of the fields that a forwarding node adds.
    bint is_forwarded
    bint is_batch
    Value unique
    uint32_t properties_bytes
    uint8_t properties[MAX_PROPERTIES_BYTES + 1]

# Read the header of request 310 or 320. Return False for what only the handlers serve: unusual JSON,
# one-way sends, and sends that a follower forwards a second time.
cdef bint read_send(const uint8_t *p, const uint8_t *end, Send *send) noexcept nogil

# Find the last unique key in these properties; it is empty if there is none. Return False if it
# would need escapes in a response.
cdef bint find_unique(const uint8_t *p, uint32_t size, Value *unique) noexcept nogil

# Whether the property WAIT is absent or "true".
cdef bint asks_to_wait(const uint8_t *p, uint32_t size) noexcept nogil


cdef inline uint8_t *put_decimal(uint8_t *q, int64_t value) noexcept nogil:
    """Write a number as text; return the end of the text."""
    cdef uint8_t digits[20]
    cdef int n = 0
    if value < 0:
        q[0] = c'-'
        q += 1
        value = -value
    while True:
        digits[n] = <uint8_t>(c'0' + value % 10)
        value //= 10
        n += 1
        if not value:
            break
    while n:
        n -= 1
        q[0] = digits[n]
        q += 1
    return q
