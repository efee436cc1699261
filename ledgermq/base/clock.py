"""Wall clock and monotonic clocks, in milliseconds."""

import time

from ledgermq.compiled import twin_in

# Includes the time for which the machine was suspended, where the system has such a clock: a
# leader's lease expires meanwhile, and another node may lead.
_LEASE_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def wall_ms() -> int:
    """Return milliseconds since 1970, for timestamps that leave this process."""
    return time.time_ns() // 1_000_000


@twin_in("_clock")
def mono_ms() -> int:
    """Return milliseconds of the monotonic clock, for deadlines; the event loop's timers use it.

    It stops while the machine is suspended, as do the timers that send heartbeats.
    """
    return time.monotonic_ns() // 1_000_000


@twin_in("_clock")
def lease_ms() -> int:
    """Like `mono_ms`, but including suspensions: for leases, which other machines rely on."""
    return time.clock_gettime_ns(_LEASE_CLOCK) // 1_000_000
