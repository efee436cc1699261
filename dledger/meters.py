"""Turns the times of timers, disk calls and probes into the delays that members compare. No I/O."""

from collections import deque
from collections.abc import Callable

ROUND_MS = 400
_ROUNDS = 5
WINDOW_MS = _ROUNDS * ROUND_MS
# A process that uses this share of a core is late because of its load, which a move would not end.
_BUSY_SHARE = 0.2
# The entries before a probe explain a delay at this rate. Narrower links need `trials`.
_BYTES_PER_MS = 10_000
# The lowest round trip rises by 90 ms in an hour of probes, so that a longer route becomes normal.
_DRIFT_MS = 0.01
_MAX_OPEN_PROBES = 64


class Recurring:
    """The delay that `times` of the last five rounds have reached; by default their median."""

    def __init__(self, times: int = 3) -> None:
        self._times = times
        self._values = deque([0] * _ROUNDS, _ROUNDS)

    def add(self, value: int) -> int:
        """Add the value of one round, and return that delay."""
        self._values.append(value)
        return sorted(self._values)[-self._times]


class LoopMeter:
    """The mean lateness of a timer. Unlike a median, it shows short, repeated stalls."""

    def __init__(self) -> None:
        # The time, the lag, the stall, the length and the CPU time of each sample.
        self._samples: deque[tuple[int, int, int, int, float]] = deque()

    def add(self, set_ms: int, due_ms: int, now_ms: int, cpu_ms: float) -> None:
        """Record a timer; the process has used `cpu_ms` since it was set."""
        lag_ms = max(now_ms - due_ms, 0)
        is_busy = cpu_ms >= _BUSY_SHARE * (now_ms - set_ms)
        self._samples.append((now_ms, lag_ms, 0 if is_busy else lag_ms, now_ms - set_ms, cpu_ms))
        while self._samples[0][0] <= now_ms - WINDOW_MS:
            self._samples.popleft()

    def means_ms(self) -> tuple[int, int]:
        """Return the lag, and the part of it in which the process was not busy."""
        _, lags, stalls, _, _ = zip(*self._samples, strict=True)
        return sum(lags) // len(lags), sum(stalls) // len(stalls)

    def cpu_share(self) -> float:
        """Return the share of a core that the process has used."""
        *_, lengths_ms, cpu_ms = zip(*self._samples, strict=True)
        return float(sum(cpu_ms) / max(sum(lengths_ms), 1))


class CallMeter:
    """Times calls in threads. A running call counts with its age, so that a hang shows."""

    def __init__(self, mono_ms: Callable[[], int]) -> None:
        self._mono_ms = mono_ms
        self._starts_ms: list[int] = []
        self._last_ms = 0

    def run[T](self, call: Callable[[], T]) -> T:
        """Call a function; several threads may do so at once."""
        start_ms = self._mono_ms()
        self._starts_ms.append(start_ms)
        try:
            return call()
        finally:
            self._last_ms = self._mono_ms() - start_ms
            self._starts_ms.remove(start_ms)

    @property
    def running_ms(self) -> int:
        """The age of the oldest running call; 0 without one."""
        oldest = self._starts_ms[:1]
        return self._mono_ms() - oldest[0] if oldest else 0

    def take_ms(self) -> int:
        """Return the time of the last call since the previous `take_ms`, or of a running one."""
        last_ms, self._last_ms = self._last_ms, 0
        return max(last_ms, self.running_ms)


class TripMeter:
    """The round trips of probes to one peer. An open probe counts with its age."""

    def __init__(self) -> None:
        self._lowest_ms: float | None = None
        self.restart()

    def restart(self) -> None:
        """Forget all but the peer's distance."""
        # By the time of each open probe: the delay that the entries before it explain.
        self._open: dict[int, int] = {}
        self._last_ms = 0
        # A link that loses a fifth of its packets delays only half of the probes.
        self._delays = Recurring(times=2)

    def sent(self, now_ms: int, queued_bytes: int) -> None:
        """Record a probe that follows this many bytes of entries."""
        if len(self._open) == _MAX_OPEN_PROBES:
            self._open.popitem()
        self._open[now_ms] = queued_bytes // _BYTES_PER_MS

    def answered(self, sent_ms: int, now_ms: int) -> None:
        """Record a reply. Earlier probes that are still open were lost with a connection."""
        trip_ms = now_ms - sent_ms
        self._last_ms = trip_ms - self._open.get(sent_ms, 0)
        self._open = {at_ms: ms for at_ms, ms in self._open.items() if at_ms > sent_ms}
        lowest_ms = trip_ms if self._lowest_ms is None else self._lowest_ms + _DRIFT_MS
        self._lowest_ms = max(min(lowest_ms, trip_ms), 0)

    def take_ms(self, now_ms: int) -> int:
        """End a round; return the delay above twice the lowest round trip."""
        ages = (now_ms - at_ms - explained_ms for at_ms, explained_ms in self._open.items())
        trip_ms = max([self._last_ms, *ages])
        return self._delays.add(max(trip_ms - int(2 * (self._lowest_ms or 0)), 0))
