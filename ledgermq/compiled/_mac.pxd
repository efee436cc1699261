# HMAC-SHA1 in base64, as the signatures of requests have it.

from ._bytes cimport uint8_t
from ._record cimport Value

cdef enum:
    SIGNATURE_BYTES = 28

cdef class Mac:
    cdef void *_context
    cdef object _keyed
    # Write the signature of two texts, and a zero byte.
    cdef int sign(self, const Value *first, const Value *second, uint8_t *into) except -1
    # Whether `given` is their signature; compared in constant time.
    cdef bint verify(self, const Value *first, const Value *second, const Value *given) except -1
