# cython: language_level=3, cdivision=True
"""Twins of the monotonic clocks in `base/clock.py`; a send reads them ten times."""

from posix.time cimport clock_gettime, timespec

from ._bytes cimport int64_t

cdef extern from *:
    """
    #include <time.h>

    /* The clock of `time.monotonic`; on macOS CLOCK_MONOTONIC includes suspensions. */
    #ifdef CLOCK_UPTIME_RAW
    #define TIMER_CLOCK CLOCK_UPTIME_RAW
    #else
    #define TIMER_CLOCK CLOCK_MONOTONIC
    #endif
    #ifdef CLOCK_BOOTTIME
    #define LEASE_CLOCK CLOCK_BOOTTIME
    #else
    #define LEASE_CLOCK CLOCK_MONOTONIC
    #endif
    """
    int TIMER_CLOCK, LEASE_CLOCK


cdef inline int64_t _read_ms(int clock) noexcept:
    cdef timespec now
    clock_gettime(clock, &now)
    return <int64_t>now.tv_sec * 1000 + now.tv_nsec // 1_000_000


def mono_ms():
    return _read_ms(TIMER_CLOCK)


def lease_ms():
    return _read_ms(LEASE_CLOCK)
