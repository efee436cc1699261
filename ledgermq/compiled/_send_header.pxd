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
    int64_t born_ms
    Value topic
    Value client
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
