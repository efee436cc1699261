"""Logs a broker outage once, and only if it lasts longer than a failover."""

import logging
import time
from collections.abc import Callable
from typing import Final

log = logging.getLogger("ledgermq.celery")

_MIN_S: Final = 3.0


class Outage:
    """Tracks the consecutive failures of one background job of the transport."""

    def __init__(self, what: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._what = what
        self._clock = clock
        self._since_s: float | None = None
        self._is_logged = False

    def failed(self, error: Exception) -> None:
        """Log an error once the failures have lasted for `_MIN_S`."""
        now_s = self._clock()
        if self._since_s is None:
            self._since_s = now_s
        if not self._is_logged and now_s - self._since_s >= _MIN_S:
            self._is_logged = True
            log.warning("%s: %s. Retrying until it succeeds", self._what, error)

    def over(self) -> None:
        """Log how long the failures lasted, if they were logged."""
        if self._is_logged and self._since_s is not None:
            log.warning("%s: recovered after %.0f s", self._what, self._clock() - self._since_s)
        self._since_s, self._is_logged = None, False
