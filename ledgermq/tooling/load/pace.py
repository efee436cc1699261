"""Measures the latency of sends, and the longest time without an acknowledgement. No I/O."""

import statistics
from collections import deque

_MAX_LATENCIES = 100_000


class Pace:
    """The acknowledgements since a time of `time.monotonic`.

    Attributes:
        longest_s: the longest time between two acknowledgements, or until the first one.
        last_sent_s: when the newest acknowledged send began.
    """

    def __init__(self, now_s: float) -> None:
        self.begun_s = self._last_s = now_s
        self.longest_s = self.last_sent_s = 0.0
        self._latencies_s: deque[float] = deque(maxlen=_MAX_LATENCIES)

    def acknowledge(self, sent_s: float, now_s: float) -> None:
        """Note an acknowledgement."""
        self.longest_s, self._last_s = max(self.longest_s, now_s - self._last_s), now_s
        self.last_sent_s = max(self.last_sent_s, sent_s)
        if sent_s >= self.begun_s:
            self._latencies_s.append(now_s - sent_s)

    def pause_s(self, now_s: float) -> float:
        """Return the longest time without an acknowledgement, also if it still lasts."""
        return max(self.longest_s, now_s - self._last_s)

    @property
    def median_ms(self) -> float | None:
        """The median latency of the sends that began within the measurement; None without one."""
        latencies_s = self._latencies_s.copy()
        return statistics.median(latencies_s) * 1000 if latencies_s else None
