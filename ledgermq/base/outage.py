"""Logs one warning when an outage begins, and one when it ends."""

import logging
import time
from collections.abc import Callable, Hashable


class Outage:
    """Lasts from the first failure of a background job until no job fails any more.

    Args:
        log: gets the warnings.
        what: the owner of the jobs, for example `Consumer "stock"`.
        min_s: an outage is logged only by a failure after this time.
        clock: returns seconds.
    """

    def __init__(
        self,
        log: logging.Logger,
        what: str,
        min_s: float = 0,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._log = log
        self._what = what
        self._min_s = min_s
        self._clock = clock
        self._since_s: float | None = None
        self._is_logged = False
        self._failing: set[Hashable] = set()

    def failed(self, error: object, job: Hashable = None) -> None:
        """Record that an attempt of a job has failed; the job retries."""
        now_s = self._clock()
        self._failing.add(job)
        if self._since_s is None:
            self._since_s = now_s
        if not self._is_logged and now_s - self._since_s >= self._min_s:
            self._is_logged = True
            self._log.warning("%s: %s. Retrying until it succeeds", self._what, error)

    def is_failing(self, job: Hashable) -> bool:
        """Whether the job's last attempt has failed."""
        return job in self._failing

    def forget(self, job: Hashable) -> None:
        """Stop waiting for a job that has ended; the next success of another may end the outage."""
        self._failing.discard(job)

    def over(self, job: Hashable = None) -> None:
        """Record that an attempt of a job has succeeded."""
        if self._since_s is None:
            return
        self.forget(job)
        if self._failing:
            return
        if self._is_logged:
            lasted_s = self._clock() - self._since_s
            self._log.warning("%s: recovered after %.0f s", self._what, lasted_s)
        self._since_s, self._is_logged = None, False
