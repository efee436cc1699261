# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twin of `broker/gate/forwarded_sends.py`, which documents the arguments and results."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcmp, memcpy

from ._bytes cimport int64_t, load32, store32, uint8_t, uint32_t
from ._send_header cimport Send, put_decimal, read_send

# Set by `twin_in`.
encode_json = None

cdef enum:
    MAX_HEADER_BYTES = 64 << 10
    MAX_FRAME_BYTES = 1 << 20
    MAX_OPAQUE = 0x7FFFFFFF
    # The length that precedes a frame, and the longest opaque.
    EXTRA_BYTES = 4 + 11


cdef inline uint8_t *_copy(uint8_t *q, const uint8_t *start, const uint8_t *end) noexcept:
    memcpy(q, start, end - start)
    return q + (end - start)


cdef class ForwardedSends:
    """The sends that are in flight to the leader."""

    cdef readonly int64_t size
    cdef int64_t _number
    cdef dict _sends
    cdef Send _send

    def __init__(self):
        self._sends = {}

    def __len__(self):
        return len(self._sends)

    def add(self, origin, list frames not None, fields, admits=None):
        cdef bytes frame, added = encode_json(fields).removeprefix(b"{").removesuffix(b"}") + b","
        cdef Py_ssize_t room = sum(map(len, frames)) + len(frames) * (len(added) + EXTRA_BYTES)
        cdef bytes data = PyBytes_FromStringAndSize(NULL, room)
        cdef uint8_t *start = <uint8_t *>PyBytes_AS_STRING(data)
        cdef uint8_t *q = start
        cdef list opaques = []
        for frame in frames:
            if not self._read(frame):
                break
            if admits is not None and not admits(origin.client.remote, frame):
                break
            self._number = self._number % MAX_OPAQUE + 1
            q = self._write(q, frame, added)
            opaque = <object>(-self._number)
            self._sends[opaque] = origin, self._send.opaque, frame
            self.size += len(frame)
            opaques.append(opaque)
        return start[:q - start], opaques

    cdef bint _read(self, bytes frame) except -1:
        """Read the header into `_send`; return whether the frame can be forwarded."""
        cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(frame)
        if not 4 <= len(frame) <= MAX_FRAME_BYTES:
            return False
        if load32(p) > MAX_HEADER_BYTES or load32(p) > len(frame) - 4:
            return False
        if not read_send(p + 4, p + 4 + load32(p), &self._send):
            return False
        return self._send.opaque_text.size and not self._send.is_forwarded

    cdef uint8_t *_write(self, uint8_t *start, bytes frame, bytes added) noexcept:
        """Write the frame that was read, with the new opaque and fields; return its end."""
        cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(frame)
        cdef const uint8_t *more = <const uint8_t *>PyBytes_AS_STRING(added)
        cdef const uint8_t *end = p + PyBytes_GET_SIZE(frame)
        cdef const uint8_t *fields = self._send.fields
        cdef const uint8_t *opaque = self._send.opaque_text.start
        cdef const uint8_t *behind = opaque + self._send.opaque_text.size
        cdef Py_ssize_t body_bytes = end - p - 4 - load32(p)
        cdef uint8_t *q = start + 8
        if fields < opaque:
            q = _copy(_copy(q, p + 4, fields), more, more + PyBytes_GET_SIZE(added))
            q = _copy(put_decimal(_copy(q, fields, opaque), -self._number), behind, end)
        else:
            q = _copy(put_decimal(_copy(q, p + 4, opaque), -self._number), behind, fields)
            q = _copy(_copy(q, more, more + PyBytes_GET_SIZE(added)), fields, end)
        store32(store32(start, <uint32_t>(q - start - 4)), <uint32_t>(q - start - 8 - body_bytes))
        return q

    def pop(self, opaque):
        send = self._sends.pop(opaque, None)
        if send is not None:
            self.size -= len(send[2])
        return send

    def complete(self, list frames not None, Py_ssize_t at):
        cdef dict responses = {}
        cdef list opaques = [], parts
        cdef bytes frame, response
        cdef tuple send
        cdef Opaque found
        cdef const uint8_t *p
        cdef uint8_t *start
        cdef uint8_t *q
        for frame in frames[at:]:
            p = <const uint8_t *>PyBytes_AS_STRING(frame)
            if not _find_opaque(p, len(frame), &found):
                break
            opaque = <object>found.value
            send = self._sends.pop(opaque, None)
            if send is None:
                break
            self.size -= len(send[2])
            opaques.append(opaque)
            response = PyBytes_FromStringAndSize(NULL, len(frame) + EXTRA_BYTES)
            start = <uint8_t *>PyBytes_AS_STRING(response)
            q = put_decimal(_copy(start + 8, p + 4, found.start), send[1])
            q = _copy(q, found.end, p + len(frame))
            store32(store32(start, <uint32_t>(q - start - 4)), <uint32_t>(q - start - 8))
            parts = responses.setdefault(send[0][0], [])
            parts.append(start[:q - start])
        return responses, opaques


# A negative opaque in a header, and the position of its text.
cdef struct Opaque:
    int64_t value
    const uint8_t *start
    const uint8_t *end


cdef bint _find_opaque(const uint8_t *p, Py_ssize_t size, Opaque *found) noexcept:
    """Find the opaque of a successful response that has no body."""
    cdef const uint8_t *end = p + size
    cdef const uint8_t *q
    if size < 32 or load32(p) != size - 4 or memcmp(p + 4, b'{"code":0,', 10):
        return False
    q = end - 11
    while q > p and (q[0] != c',' or memcmp(q, b',"opaque":-', 11)):
        q -= 1
    if q == p:
        return False
    found.start, found.value = q + 10, 0
    q += 11
    while q < end and c'0' <= q[0] <= c'9' and q - found.start <= 10:
        found.value = 10 * found.value - (q[0] - c'0')
        q += 1
    found.end = q
    return q < end and q[0] == c','
