"""The steps of a run that only a service has: its workers, its backlog and its check."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from ledgermq.local.chaos.auditing.audit import read_backlog
from ledgermq.local.chaos.auditing.traffic import Traffic, Unanswered
from ledgermq.local.chaos.auditing.watch import Watch
from ledgermq.tooling.report.figures import many
from ledgermq.tooling.report.record import Audit, CommandRecord, Exit, RunRecord

from .children import Child
from .workers import Worker

_POLL_S = 0.05
_JOIN_S = 10.0
_JOIN_POLL_S = 0.25
# The backlog must be empty in two readings this far apart: a handler may send further messages.
_QUIET_S = 1.0
# Maximum wait for open transactions and delayed messages after the backlog is consumed.
_PENDING_S = 30.0


class Service:
    """Waits for the steps of a run, and supervises the workers meanwhile.

    Args:
        workers: the running workers; a plain program has none.
        record: gets the violations.
    """

    def __init__(self, workers: Sequence[Worker], record: RunRecord) -> None:
        self._workers = workers
        self._record = record

    @property
    def has_failed(self) -> bool:
        """Whether a worker has ended the run."""
        return any(worker.record.has_failed for worker in self._workers)

    def wait[Found](
        self, look: Callable[[], Found | None], timeout_s: float, pause_s: float = _POLL_S
    ) -> Found | None:
        """Return the first value of `look`; None after the timeout, or when a worker has failed."""
        end_s = time.monotonic() + timeout_s
        while not self.has_failed:
            if (found := look()) is not None or time.monotonic() >= end_s:
                return found
            time.sleep(pause_s)
            may_exit = bool(self._record.calm_until_ns)
            failures = [worker.supervise(may_exit=may_exit) for worker in self._workers]
            self._record.violations += filter(None, failures)
        return None

    def await_workers(self, traffic: Traffic) -> None:
        """Wait until each worker may have joined: a new consumer group skips older messages."""

        def have_joined() -> bool | None:
            with suppress(*Unanswered):
                groups = filter(None, map(traffic.connected, traffic.admin.groups()))
                # An id is "address@pid#number", or has no "#": one worker may have several.
                clients = {c.client_id.partition("#")[0] for g in groups for c in g.connection_set}
                return len(clients) >= len(self._workers) or None
            return None

        if self._workers:
            self.wait(have_joined, _JOIN_S, _JOIN_POLL_S)

    def await_backlog(self, name_servers: str, watch: Watch, limit_s: float) -> bool:
        """Wait until the backlog is consumed; if it is not, add a violation and return False."""
        found = Audit()
        empty_since_s: float | None = None

        def is_consumed() -> bool | None:
            nonlocal found, empty_since_s
            found, now_s = read_backlog(name_servers, watch), time.monotonic()
            if any(group.left for group in found.groups):
                empty_since_s = None
                return None
            empty_since_s = empty_since_s or now_s
            is_pending = found.open_transactions or found.delayed
            return now_s - empty_since_s >= (_PENDING_S if is_pending else _QUIET_S) or None

        self.wait(is_consumed, limit_s, _QUIET_S)
        if self.has_failed:
            return False
        self._record.violations += [
            f"the consumer group {group.name} still had a backlog of {many(group.left, 'message')}"
            f" {limit_s:g} s after the faults; look at the workers' output, or raise --time-limit"
            for group in found.groups
            if group.left
        ]
        return empty_since_s is not None

    def run(self, command: CommandRecord, env: Mapping[str, str], limit_s: float) -> bool:
        """Run the set-up or the check; return whether it succeeded. A failure is a violation."""
        with Child.in_shell(command, env) as child:
            code = self.wait(child.exit_code, limit_s)
        if code is not None:
            command.exits.append(Exit(time.monotonic_ns(), code))
        if code != 0 and not self.has_failed:
            command.has_failed = True
            self._record.violations.append(
                f"the {command.name} ended with exit code {code}"
                if code
                else f"the {command.name} did not end within {limit_s:g} s; raise --time-limit"
            )
        return code == 0
