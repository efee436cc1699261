# cython: language_level=3
"""CRC-32 as zlib computes it, with the CPU's instructions where it has them.

The other modules call it and do not include it: the compiler needs a second for `immintrin.h`.
"""

cdef extern from *:
    """
    #include <stdint.h>
    #include <string.h>
    #include <zlib.h>

    #if defined(__GNUC__) && defined(__x86_64__)
    #include <immintrin.h>

    /* V. Gopal et al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction",
       Intel 2009. Multiplied by a constant, 16 bytes can be added to those that follow 16 or 64
       bytes later, without a change of the remainder. */
    #define CHECKSUM_FOLD(x, k, y) _mm_xor_si128(_mm_xor_si128( \\
        _mm_clmulepi64_si128(x, k, 0x00), _mm_clmulepi64_si128(x, k, 0x11)), y)
    #define CHECKSUM_LOAD(p) _mm_loadu_si128((const __m128i *) (p))
    #define CHECKSUM_MIN_BYTES 16

    static inline int checksum_is_fast(void) {
        return __builtin_cpu_supports("pclmul") && __builtin_cpu_supports("sse4.1");
    }

    /* Versions of clang differ in the names of these features. */
    #if __GNUC__ >= 9 && !defined(__clang__)
    #define CHECKSUM_WIDE_FOLD(x, k, y) _mm512_ternarylogic_epi64( \\
        _mm512_clmulepi64_epi128(x, k, 0x00), _mm512_clmulepi64_epi128(x, k, 0x11), y, 0x96)
    #define checksum_is_wide() \\
        (__builtin_cpu_supports("vpclmulqdq") && __builtin_cpu_supports("avx512f"))

    /* The same with 64 bytes for each instruction: folds `size` bytes, a multiple of 64 and at
       least 256, into the 64 bytes of `folded`. */
    __attribute__((target("avx512f,vpclmulqdq")))
    static void checksum_wide(uint32_t crc, const uint8_t *p, size_t size, void *folded) {
        const __m512i by256 = _mm512_broadcast_i32x4(_mm_set_epi64x(0x01322d1430, 0x011542778a));
        const __m512i by64 = _mm512_broadcast_i32x4(_mm_set_epi64x(0x01c6e41596, 0x0154442bd4));
        const uint8_t *end = p + size;
        __m512i a = _mm512_xor_si512(_mm512_loadu_si512(p), _mm512_maskz_set1_epi32(1, (int) ~crc));
        __m512i b = _mm512_loadu_si512(p + 64), c = _mm512_loadu_si512(p + 128);
        __m512i d = _mm512_loadu_si512(p + 192);
        for (p += 256; end - p >= 256; p += 256) {
            a = CHECKSUM_WIDE_FOLD(a, by256, _mm512_loadu_si512(p));
            b = CHECKSUM_WIDE_FOLD(b, by256, _mm512_loadu_si512(p + 64));
            c = CHECKSUM_WIDE_FOLD(c, by256, _mm512_loadu_si512(p + 128));
            d = CHECKSUM_WIDE_FOLD(d, by256, _mm512_loadu_si512(p + 192));
        }
        a = CHECKSUM_WIDE_FOLD(a, by64, b);
        a = CHECKSUM_WIDE_FOLD(a, by64, c);
        a = CHECKSUM_WIDE_FOLD(a, by64, d);
        for (; p < end; p += 64) a = CHECKSUM_WIDE_FOLD(a, by64, _mm512_loadu_si512(p));
        _mm512_storeu_si512(folded, a);
    }
    #else
    #define checksum_is_wide() 0
    #define checksum_wide(crc, p, size, folded)
    #endif

    __attribute__((target("pclmul,sse4.1")))
    static uint32_t checksum_fast(uint32_t crc, const uint8_t *p, size_t size) {
        static const uint8_t shifts[48] = {
            128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128,
            0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15,
            128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128,
        };
        const __m128i by64 = _mm_set_epi64x(0x01c6e41596, 0x0154442bd4);
        const __m128i by16 = _mm_set_epi64x(0x00ccaa009e, 0x01751997d0);
        const __m128i polynomial = _mm_set_epi64x(0x01f7011641, 0x01db710641);
        const __m128i low = _mm_setr_epi32(~0, 0, ~0, 0);
        const uint8_t *end = p + size;
        __m128i a = _mm_xor_si128(CHECKSUM_LOAD(p), _mm_cvtsi32_si128((int) ~crc)), b, c, d;
        p += 16;
        if (size >= 512 && checksum_is_wide()) {
            __m128i folded[4];
            checksum_wide(crc, end - size, size - size % 64, folded);
            p = end - size % 64;
            a = CHECKSUM_FOLD(folded[0], by16, folded[1]);
            a = CHECKSUM_FOLD(a, by16, folded[2]);
            a = CHECKSUM_FOLD(a, by16, folded[3]);
        } else if (size >= 128) {
            b = CHECKSUM_LOAD(p);
            c = CHECKSUM_LOAD(p + 16);
            d = CHECKSUM_LOAD(p + 32);
            for (p += 48; end - p >= 64; p += 64) {
                a = CHECKSUM_FOLD(a, by64, CHECKSUM_LOAD(p));
                b = CHECKSUM_FOLD(b, by64, CHECKSUM_LOAD(p + 16));
                c = CHECKSUM_FOLD(c, by64, CHECKSUM_LOAD(p + 32));
                d = CHECKSUM_FOLD(d, by64, CHECKSUM_LOAD(p + 48));
            }
            a = CHECKSUM_FOLD(a, by16, b);
            a = CHECKSUM_FOLD(a, by16, c);
            a = CHECKSUM_FOLD(a, by16, d);
        }
        for (; end - p >= 16; p += 16) a = CHECKSUM_FOLD(a, by16, CHECKSUM_LOAD(p));
        if (p < end) {
            /* The last block consists of the end of `a` and the bytes that are left. */
            b = CHECKSUM_LOAD(shifts + (end - p));
            c = _mm_shuffle_epi8(a, CHECKSUM_LOAD(shifts + 16 + (end - p)));
            a = CHECKSUM_FOLD(
                _mm_shuffle_epi8(a, b), by16, _mm_blendv_epi8(CHECKSUM_LOAD(end - 16), c, b));
        }
        /* The remainder of 128 bits: first to 64 bits, then by Barrett's reduction. */
        a = _mm_xor_si128(_mm_srli_si128(a, 8), _mm_clmulepi64_si128(a, by16, 0x10));
        b = _mm_clmulepi64_si128(_mm_and_si128(a, low), _mm_set_epi64x(0, 0x0163cd6124), 0x00);
        a = _mm_xor_si128(_mm_srli_si128(a, 4), b);
        b = _mm_and_si128(_mm_clmulepi64_si128(_mm_and_si128(a, low), polynomial, 0x10), low);
        a = _mm_xor_si128(a, _mm_clmulepi64_si128(b, polynomial, 0x00));
        return ~(uint32_t) _mm_extract_epi32(a, 1);
    }

    #elif defined(__GNUC__) && defined(__AARCH64EL__)
    #define CHECKSUM_MIN_BYTES 1

    #ifdef __linux__
    #include <sys/auxv.h>
    static inline int checksum_is_fast(void) { return getauxval(AT_HWCAP) >> 7 & 1; }
    #else
    static inline int checksum_is_fast(void) { return 1; }
    #endif
    static uint32_t checksum_fast(uint32_t crc, const uint8_t *p, size_t size) {
        uint64_t word;
        crc = ~crc;
        for (; size >= 8; p += 8, size -= 8) {
            memcpy(&word, p, 8);
            __asm__(".arch_extension crc\\n\\tcrc32x %w0, %w0, %x1" : "+r" (crc) : "r" (word));
        }
        for (; size; p++, size--)
            __asm__(".arch_extension crc\\n\\tcrc32b %w0, %w0, %w1" : "+r" (crc) : "r" (*p));
        return ~crc;
    }

    #else
    #define CHECKSUM_MIN_BYTES 1
    #define checksum_is_fast() 0
    #define checksum_fast(crc, p, size) 0
    #endif

    static inline uint32_t checksum(uint32_t crc, const uint8_t *p, size_t size) {
        if (size >= CHECKSUM_MIN_BYTES && checksum_is_fast()) return checksum_fast(crc, p, size);
        return size ? (uint32_t) crc32_z(crc, p, size) : crc;
    }
    """
    uint32_t checksum(uint32_t crc, const uint8_t *data, Py_ssize_t size) noexcept nogil


cdef uint32_t crc32(uint32_t crc, const uint8_t *data, Py_ssize_t size) noexcept nogil:
    return checksum(crc, data, size)
