"""Tells a slow server from one that makes no progress."""

import math
import time
from typing import Final

from .facts import Progress

_POLL_S: Final = 0.2
# An idle server uses far less than these within a timeout.
_BUSY_SHARE, _BUSY_BYTES = 0.25, 8 << 20
# A server that only spins fails after so many timeouts.
_MOST_TIMEOUTS: Final = 60


class Patience:
    """A wait that begins again whenever there is progress."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s, self._since_s = timeout_s, time.monotonic()
        self._end_s = self._since_s + _MOST_TIMEOUTS * timeout_s
        self._before: Progress | None = None
        self._least = math.inf

    def lasts(self, server: Progress | None = None, behind: int | None = None) -> bool:
        """Pause, and return whether to look again; `behind` are the entries that it lacks."""
        time.sleep(_POLL_S)
        before = self._before = self._before or server
        is_busy = server and before and (
            server.cpu_s - before.cpu_s >= _BUSY_SHARE * self._timeout_s
            or server.disk_bytes - before.disk_bytes >= _BUSY_BYTES
        )  # fmt: skip
        gains = behind is not None and behind < self._least
        if behind is not None:
            self._least = min(self._least, behind)
        if is_busy or gains:
            self._since_s, self._before = time.monotonic(), server
        return time.monotonic() < min(self._since_s + self._timeout_s, self._end_s)
