"""Runs jobs as processes, several at a time, each with a log file."""

import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from .job import EXIT_NOT_RUN, Job, Load, next_job
from .results import Outcome

# Three times a job's normal maximum, because the machine may be busy.
HANG_S = 1800
# The factor for jobs that are not regular, and for those that a busy machine gives no CPU time.
_LONG = 5
_CLEAN_UP_S = 30
_POLL_S = 0.1
# In a command: the file for pytest's report.
REPORT = "{report}"
# In a command: a temporary folder. It stays if the job fails, because it has the servers' logs.
FOLDER = "{folder}"
# pytest's text for a measured time above its limit: a difference of two clock readings, or a
# fraction above 1, which is neither a count nor a share. Any other failure may be a lost message.
_TOO_SLOW = re.compile(
    r"(?m)^(AssertionError: )?assert (\([\d.]+ - \d+\.\d+\)|[1-9]\d{,2}\.\d+) <=? [\d. *+()]+$"
)


class Ended(NamedTuple):
    """How a job ended; `detail` is the log of a failed job, or what a job lacks."""

    job: Job
    outcome: Outcome
    detail: str
    seconds: float = 0
    cpu_s: float = 0


class _Process:
    """A running job, in a process group of its own."""

    def __init__(self, job: Job, logs: Path) -> None:
        self.job = job
        stem = re.sub(r"\W+", "-", job.name)
        self._log, self._report = logs / f"{stem}.log", logs / f"{stem}.xml"
        self._report.unlink(missing_ok=True)
        self._folder = tempfile.mkdtemp(prefix="ledgermq-job-")
        command = [
            word.replace(REPORT, str(self._report)).replace(FOLDER, self._folder)
            for word in job.command
        ]
        priority = ["nice", "-n", "19"] if job.load is Load.COMPUTES else []
        self._started_s = time.monotonic()
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [*priority, *command],
                # With CI=true, a missing tool would fail the job.
                env={**os.environ, "CI": "", **job.env},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                process_group=0,
            )

    def poll(self) -> Ended | None:
        """Return the outcome once the job has ended or hangs."""
        before_s = _children_cpu_s()
        code, seconds = self._process.poll(), time.monotonic() - self._started_s
        is_long = self.job.inputs or self.job.load is Load.COMPUTES
        if code is None and seconds < HANG_S * (_LONG if is_long else 1):
            return None
        self.stop()
        if code in {0, EXIT_NOT_RUN} or not any(Path(self._folder).glob("*")):
            shutil.rmtree(self._folder, ignore_errors=True)
        return Ended(self.job, *self._judge(code), seconds, _children_cpu_s() - before_s)

    def _judge(self, code: int | None) -> tuple[Outcome, str]:
        if code == EXIT_NOT_RUN:
            reason = self._log.read_text(errors="replace").strip().rpartition("\n")[2]
            return Outcome.NOT_RUN, reason
        if code == 0:
            lacks = self._reported("skipped")
            return Outcome.NOT_RUN if lacks else Outcome.PASSED, "; ".join(lacks)
        kept = self._log.rename(self._log.with_suffix(f".{time.time_ns() // 10**6}.failed"))
        failures = self._reported("failure", "error") if code == 1 else []
        is_slow = failures and all(map(_TOO_SLOW.search, failures))
        return Outcome.SLOW if is_slow else Outcome.FAILED, str(kept)

    def _reported(self, *tags: str) -> list[str]:
        """Return the texts of these elements in pytest's report."""
        elements = ElementTree.parse(self._report).iter() if self._report.exists() else ()
        wanted = (e for e in elements if e.tag in tags and e.get("type") != "pytest.xfail")
        return sorted({element.get("message", "") for element in wanted})

    def stop(self) -> None:
        """End the job's processes. Ctrl-C comes first, so that tests stop their servers."""
        for number in (signal.SIGINT, signal.SIGKILL):
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, number)
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(_CLEAN_UP_S)


def _children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


def run(
    jobs: Sequence[Job], logs: Path, cores: int, budget_s: float, expected_s: Mapping[str, int]
) -> Generator[Ended]:
    """Run jobs in their order, and yield each as it ends.

    A job starts only if its expected duration fits into the rest of the budget.
    """
    logs.mkdir(parents=True, exist_ok=True)
    end_s = time.monotonic() + budget_s
    waiting: list[Job] = []
    for job in jobs:
        if lacks := [program for program in job.needs if not shutil.which(program)]:
            yield Ended(job, Outcome.NOT_RUN, f"needs {', '.join(lacks)}")
        else:
            waiting.append(job)
    running: list[_Process] = []
    try:
        while waiting or running:
            left_s = end_s - time.monotonic()
            waiting = [job for job in waiting if expected_s.get(job.name, 0) < left_s]
            while chosen := next_job(waiting, [p.job for p in running], cores):
                waiting.remove(chosen)
                running.append(_Process(chosen, logs))
            time.sleep(_POLL_S)
            for process in running.copy():
                if ended := process.poll():
                    running.remove(process)
                    yield ended
    finally:
        for process in running:
            process.stop()
