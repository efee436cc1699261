"""How fast unread messages are carried, and whether that frees anything. No I/O."""

from typing import Final

# The rate of carrying, in bytes per second, until a file with so many unread bytes is measured.
_ASSUMED_RATE, _MEASURED_BYTES = 50e6, 8 << 20
_SAMPLE_MS: Final = 500
# The time from a carried file to the space that it frees, until that has been measured.
_REMOVAL_S: Final = 0.5
# The weight of the newest file in the mean of that time; several files may share one removal.
_NEWEST_SHARE: Final = 1 / 4


class Progress:
    """The recent history of one cleaner.

    Attributes:
        waste: see `Measurements`. Parcels have an overhead, and leave the ends of files empty.
    """

    def __init__(self, file_bytes: int) -> None:
        self._file_bytes = file_bytes
        self._carry_rate = _ASSUMED_RATE
        self._carried_bytes = 0
        # The seconds that each file takes beside its copies: surveys, commits and the removal.
        self._file_s = _REMOVAL_S
        # Since when the next file is wanted; None: no unread messages wait to be carried.
        self._since_ms: int | None = None
        # The rate of all other appends, and their total at the last sample, with its time.
        self._append_rate = 0.0
        self._sample: tuple[int, int] | None = None
        # One pass over the log: the bytes of the log at its start, of the removed files
        # and of their copies, and the highest number of unread bytes.
        self._pass = 0, 0, 0, 0
        self.waste = 0

    def inflow(self, end_pos: int, now_ms: int) -> float:
        """Return `Measurements.inflow` for a log with this end."""
        total = end_pos - self._carried_bytes
        before, since_ms = self._sample = self._sample or (total, now_ms)
        if now_ms - since_ms >= _SAMPLE_MS:
            self._append_rate = max(total - before, 0) * 1000 / (now_ms - since_ms)
            self._sample = total, now_ms
        return self._append_rate * self._seconds(1)

    def _seconds(self, size: int) -> float:
        """Return how long it takes to carry so many bytes out of files that are wholly unread."""
        return size / self._carry_rate + size / self._file_bytes * self._file_s

    def send_rate(self, slack: float, moved: int) -> float:
        """Return the bytes per second at which sends leave a part of the slack.

        In the worst case, nothing is freed until all `moved` bytes are carried. The slack shrinks
        meanwhile, and this rate with it.
        """
        return max(2 * slack / (_REMOVAL_S + self._seconds(moved)), 1.0)

    def follow(self, now_ms: int, *, is_carrying: bool) -> None:
        """Record whether files wait to be carried; only such time counts in the time per file."""
        if not is_carrying or self._since_ms is None:
            self._since_ms = now_ms if is_carrying else None

    def carried(self, size: int, took_ms: int, now_ms: int) -> None:
        """Record the parcels of a file. The time since the last one includes a removal."""
        self._carried_bytes += size
        if size >= _MEASURED_BYTES:
            self._carry_rate = size * 1000 / max(took_ms, 1)
        if self._since_ms is not None:
            rest_s = max((now_ms - self._since_ms) / 1000 - size / self._carry_rate, 0)
            self._file_s += (rest_s - self._file_s) * _NEWEST_SHARE
            self._since_ms = now_ms

    def copied(self, size: int, log_bytes: int, moved: int) -> None:
        """Record all copies out of a file. `log_bytes` is the log from that file on, without them.

        A pass over the log as it was at the start shows their overhead. A longer pass would count
        messages twice, and the policy would then see nothing to gain.
        """
        whole, freed, copied, most = self._pass
        self._pass = whole or log_bytes, freed + self._file_bytes, copied + size, max(most, moved)
        whole, freed, copied, most = self._pass
        if freed >= whole:
            self._pass, self.waste = (0, 0, 0, 0), max(copied * whole // freed - most, 0)
