# The header of a plain send.

from ._bytes cimport int32_t, int64_t, uint8_t, uint32_t
from ._record cimport Value

cdef enum:
    MAX_PROPERTIES_BYTES = 0x7FFF

# A send; `topic` points into the header. `unique` is the unique key in the properties. The body of
# a batch holds several messages, with their own properties.
cdef struct Send:
    int32_t opaque
    int32_t queue_id
    int32_t sys_flag
    int32_t flag
    int32_t reconsume_times
    int64_t born_ms
    const uint8_t *topic
    uint32_t topic_bytes
    bint is_batch
    Value unique
    uint32_t properties_bytes
    uint8_t properties[MAX_PROPERTIES_BYTES + 1]

# Read the JSON header of request 310 or 320. Return False for all that is unusual, and for what
# needs more than storing the messages: `SendFastPath` and the handlers decide about those.
cdef bint read_send(const uint8_t *p, const uint8_t *end, Send *send) noexcept nogil

# Find the last unique key in these properties; it is empty if there is none. Return False if an
# answer could not repeat it as it is.
cdef bint find_unique(const uint8_t *p, uint32_t size, Value *unique) noexcept nogil
