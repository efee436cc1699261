"""A follower tries whether it has more CPU time and bandwidth than its suspect leader uses.

Only the leader has the clients' load, so its delays alone cannot show that its machine is worse.
"""

from .host import Host
from .ids import NEVER_MS
from .meters import ROUND_MS, WINDOW_MS
from .raft.comparison import Part, Vitals
from .timers import Timers

_VALID_MS = 10_000
_MAX_PROBE_BYTES = 256 << 10
# Less than this is no load for any usable link.
_MIN_BYTES_PER_MS = 20


class Trials:
    """Keeps the event loop busy for up to one round, and times one long probe."""

    def __init__(self, timers: Timers, host: Host) -> None:
        self._timers, self._host = timers, host
        self._start_ms = NEVER_MS
        self._cpu_share: float | None = None
        self._probe_bytes = 0
        self._answered_ms: int | None = None

    def start(self, now_ms: int, leader: Vitals, bytes_per_ms: int, *, is_slow: bool) -> int:
        """Start the trials that are due; return the size of the long probe, or 0 for none.

        Args:
            now_ms: the time of this round's probes.
            leader: its vitals.
            bytes_per_ms: the rate at which its entries arrive.
            is_slow: earlier trials have not excused it.
        """
        if now_ms < self._start_ms + (_VALID_MS if is_slow else WINDOW_MS):
            return 0
        self._start_ms, self._cpu_share, self._answered_ms = now_ms, None, None
        if leader.stall_ms > Part.PROCESS.floor_ms and leader.cpu_share:
            self._spin(self._host.cpu_s(), enough_ms=4 * leader.cpu_share * ROUND_MS)
        is_loaded = bytes_per_ms >= _MIN_BYTES_PER_MS
        self._probe_bytes = min(1000 * bytes_per_ms, _MAX_PROBE_BYTES) if is_loaded else 0
        return self._probe_bytes

    def _spin(self, start_cpu_s: float, enough_ms: float) -> None:
        used_ms = 1000 * (self._host.cpu_s() - start_cpu_s)
        elapsed_ms = self._host.mono_ms() - self._start_ms
        if used_ms < enough_ms and elapsed_ms < ROUND_MS:
            self._timers.after("trial", 0, self._spin, start_cpu_s, enough_ms)
        else:
            self._cpu_share = used_ms / max(elapsed_ms, 1)

    def answered(self, sent_ms: int, now_ms: int) -> None:
        """Record the reply of another follower to a probe."""
        if sent_ms >= self._start_ms and self._answered_ms is None:
            self._answered_ms = now_ms

    def results(self, now_ms: int) -> tuple[float | None, float | None]:
        """Return the share of a core, and the bytes per ms. An open probe counts with its age."""
        if now_ms > self._start_ms + _VALID_MS:
            return None, None
        trip_ms = (self._answered_ms or now_ms) - self._start_ms
        return self._cpu_share, self._probe_bytes / max(trip_ms, 1) or None
