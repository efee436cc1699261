# Loads and stores big-endian integers at any alignment. A store returns the next byte.
# Compares bytes with a constant.

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

cdef extern from *:
    """
    #include <stdint.h>
    #include <string.h>

    #if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    #define BYTES_SWAP(bits, value) (value)
    #else
    #define BYTES_SWAP(bits, value) __builtin_bswap##bits(value)
    #endif

    /* Below -O2, GCC would keep an instruction for each byte of a version with shifts. */
    #define BYTES_ACCESS(bits) \\
        static inline __attribute__((always_inline)) uint##bits##_t load##bits(const uint8_t *p) { \\
            uint##bits##_t value; \\
            memcpy(&value, p, sizeof value); \\
            return BYTES_SWAP(bits, value); \\
        } \\
        static inline __attribute__((always_inline)) \\
        uint8_t *store##bits(uint8_t *p, uint##bits##_t value) { \\
            value = BYTES_SWAP(bits, value); \\
            memcpy(p, &value, sizeof value); \\
            return p + sizeof value; \\
        }

    BYTES_ACCESS(16)
    BYTES_ACCESS(32)
    BYTES_ACCESS(64)
    """
    uint16_t load16(const uint8_t *p) nogil
    uint32_t load32(const uint8_t *p) nogil
    uint64_t load64(const uint8_t *p) nogil
    uint8_t *store16(uint8_t *p, uint16_t value) nogil
    uint8_t *store32(uint8_t *p, uint32_t value) nogil
    uint8_t *store64(uint8_t *p, uint64_t value) nogil

cdef struct Text:
    const uint8_t *start
    Py_ssize_t size


cdef extern from *:
    """
    /* A macro, so that the length is a constant at any level of optimisation. */
    #define bytes_equal(text, known) \\
        ((size_t) (text).size == strlen(known) && !memcmp((text).start, known, strlen(known)))
    """
    bint equals "bytes_equal" (Text text, const char *known) noexcept
