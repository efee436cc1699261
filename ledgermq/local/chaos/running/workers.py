"""Keeps a user's workers running, as a process supervisor does."""

import signal
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from ledgermq.tooling.report.figures import S
from ledgermq.tooling.report.record import CommandRecord, Exit

from .children import GRACE_S, Child

# A worker that ends by itself is restarted after 1, 2, 4 and 8 s; a further exit fails the run.
MAX_RESTARTS = 4
# A worker that has run this long starts that series again.
_STABLE_NS = 10 * S


class Worker:
    """One `--worker`; it runs while the block runs.

    Attributes:
        record: its output and its exits.
        warnings: what it did that does not fail the run.
    """

    def __init__(self, record: CommandRecord, env: Mapping[str, str]) -> None:
        self.record = record
        self.warnings: set[str] = set()
        self._env = env
        # Held while a fault keeps the worker down.
        self._lock = threading.Lock()
        self._child: Child | None = None
        # The last start time, or the planned one while the worker is down.
        self._start_ns = 0
        self._restarts = 0

    def __enter__(self) -> Worker:
        self._start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end(gracefully=True)

    def supervise(self, *, may_exit: bool) -> str:
        """Restart the worker if it has ended by itself; return why the run fails instead, or ""."""
        if not self._lock.acquire(blocking=False):
            return ""
        try:
            if self._child is None:
                if time.monotonic_ns() >= self._start_ns:
                    self._start()
            elif (code := self._child.exit_code()) is not None:
                return self._on_exit(code, may_exit=may_exit)
            return ""
        finally:
            self._lock.release()

    @contextmanager
    def stopped(self, *, gracefully: bool) -> Iterator[bool]:
        """End the worker by SIGTERM or SIGKILL for the block; yield whether it was running."""
        with self._lock:
            if self._child is None or self._child.exit_code() is not None:
                yield False
                return
            self._end(gracefully=gracefully)
            yield True
            self._start()

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to all its processes, if it runs."""
        if child := self._child:
            child.send_signal(number)

    def has_client(self, client_id: str) -> bool:
        """Whether a client id names one of its processes."""
        child = self._child
        return child is not None and child.has_client(client_id)

    def _on_exit(self, code: int, *, may_exit: bool) -> str:
        now_ns, name = time.monotonic_ns(), self.record.name
        self._end(gracefully=False)
        if now_ns - self._start_ns >= _STABLE_NS:
            self._restarts = 0
        self.record.exits.append(Exit(now_ns, code))
        self._start_ns = now_ns + (S << self._restarts)
        self._restarts += 1
        if may_exit and self._restarts <= MAX_RESTARTS:
            self.warnings.add(f"{name} ended by itself with exit code {code}, and was restarted")
            return ""
        self.record.has_failed = True
        when = f", {self._restarts} times in a row" if may_exit else " before the first fault"
        return f"{name} ended with exit code {code}{when}; a worker must run until it is stopped"

    def _start(self) -> None:
        self._child, self._start_ns = Child.in_shell(self.record, self._env), time.monotonic_ns()

    def _end(self, *, gracefully: bool) -> None:
        child, self._child = self._child, None
        if child is None:
            return
        if not gracefully:
            child.kill()
        elif not child.terminate():
            self.warnings.add(f"{self.record.name} still ran {GRACE_S:.0f} s after a SIGTERM")
