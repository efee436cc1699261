"""Histogram buckets, and the timing of commits."""

from ledgermq.base.latency import CommitTimer, Histogram


def test_upper_bounds_are_inclusive():
    histogram = Histogram((1, 10))
    for value, times in ((0, 1), (1, 2), (10, 4), (11, 8)):
        histogram.observe(value, times)

    assert (histogram.counts, histogram.total) == ([3, 4, 8], 130)


def test_each_write_is_timed_until_its_own_commit():
    now_s = 0
    timer = CommitTimer(lambda: now_s)
    timer.written(5)
    now_s = 1
    timer.written(9)
    now_s = 3
    timer.committed(8)
    assert (sum(timer.latency.counts), timer.latency.total) == (1, 3)

    timer.committed(9)
    assert (sum(timer.latency.counts), timer.latency.total) == (2, 5)


def test_cancelled_writes_are_not_observed():
    timer = CommitTimer(lambda: 0)
    timer.written(5)
    timer.cancel()
    timer.committed(5)

    assert not any(timer.latency.counts)
