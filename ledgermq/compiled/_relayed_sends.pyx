# cython: language_level=3, boundscheck=False, wraparound=False
"""Twin of `head_of_keyed_send` in `proxy/relay/requests.py`."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

from ._bytes cimport int64_t, load32, uint8_t
from ._send_header cimport Send, find_unique, read_send

# Set by `twin_in`.
Head = None

cdef enum:
    SEND_MESSAGE_V2 = 310
    SEND_BATCH_MESSAGE = 320
    MAX_HEADER_BYTES = 64 << 10
    # The fields before the body of a message in a batch; the last one is the body's length.
    ITEM_HEAD_BYTES = 20


cdef bint _find_first_key(const uint8_t *body, int64_t size, Send *send) noexcept nogil:
    """Set `send.unique` to the unique key of a batch's first message."""
    if size < ITEM_HEAD_BYTES:
        return False
    cdef int64_t at = ITEM_HEAD_BYTES + <int64_t>load32(body + ITEM_HEAD_BYTES - 4) + 2
    if at > size:
        return False
    cdef int properties_bytes = body[at - 2] << 8 | body[at - 1]
    return at + properties_bytes <= size and find_unique(body + at, properties_bytes, &send.unique)


def head_of_keyed_send(bytes data not None, /):
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data)
    cdef int64_t size = PyBytes_GET_SIZE(data)
    cdef Send send
    if size < 4:
        return None
    cdef int64_t body_at = 4 + <int64_t>load32(p)
    if body_at > size or body_at > MAX_HEADER_BYTES:
        return None
    if not read_send(p + 4, p + body_at, &send) or send.is_forwarded:
        return None
    if send.is_batch and not _find_first_key(p + body_at, size - body_at, &send):
        return None
    if not send.unique.size:
        return None
    return Head(SEND_BATCH_MESSAGE if send.is_batch else SEND_MESSAGE_V2, send.opaque)
