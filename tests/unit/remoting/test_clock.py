"""Wall clock and monotonic clocks."""

import sys
import time

import pytest

from ledgermq.base.clock import lease_ms, mono_ms, wall_ms
from ledgermq.compiled import PAIRS


def test_both_clocks_count_milliseconds() -> None:
    before = time.time_ns(), mono_ms()
    time.sleep(0.02)
    wall, mono = wall_ms(), mono_ms()
    assert before[0] // 1_000_000 + 20 <= wall <= time.time_ns() // 1_000_000
    assert before[1] + 20 <= mono <= before[1] + 10_000


@pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux has a clock that includes suspensions"
)
def test_lease_clock_includes_suspensions(monkeypatch: pytest.MonkeyPatch) -> None:
    clocks = {time.CLOCK_MONOTONIC: 1_000_000, time.CLOCK_BOOTTIME: 3_600_000_000_000}
    monkeypatch.setattr(time, "clock_gettime_ns", clocks.__getitem__)
    pure = next((pair.pure for pair in PAIRS if pair.twin is lease_ms), lease_ms)
    assert pure() == 3_600_000
