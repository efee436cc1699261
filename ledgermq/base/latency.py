"""Latency histograms for metrics. No I/O: the clock is injected."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

BUCKETS_S: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10,
)  # fmt: skip
_MAX_TIMED_WRITES = 10_000


class Histogram:
    """Counts values by bucket. One thread may observe while another one reads.

    Attributes:
        bounds: the inclusive upper bound of each bucket, ascending.
        counts: values in each bucket, not cumulative; the last count is of those above all bounds.
        total: the sum of all values.
    """

    def __init__(self, bounds: Sequence[float] = BUCKETS_S) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float, times: int = 1) -> None:
        """Count a value that occurred `times` times."""
        self.counts[bisect_left(self.bounds, value)] += times
        self.total += value * times


class CommitTimer:
    """Measures the time from each write to a log until that write is committed.

    Attributes:
        latency: in seconds.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.latency = Histogram()
        self._now_s = now_s
        # The end in the log and the time of each uncommitted write, oldest first.
        self._writes: deque[tuple[int, float]] = deque(maxlen=_MAX_TIMED_WRITES)

    def written(self, end: int) -> None:
        """Start timing the write that ends at this index or position."""
        self._writes.append((end, self._now_s()))

    def committed(self, end: int) -> None:
        """Observe the writes up to this index or position."""
        writes = self._writes
        while writes and writes[0][0] <= end:
            self.latency.observe(self._now_s() - writes.popleft()[1])

    def cancel(self) -> None:
        """Drop the uncommitted writes; another leader may replace them."""
        self._writes.clear()
