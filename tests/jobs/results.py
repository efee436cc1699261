"""The results of jobs, and the order of jobs that follows from them."""

from collections.abc import Container, Iterable, Mapping
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from .job import Job

_HEAD = "# job, outcome, commit, start in UTC, seconds, seconds of CPU time, what it lacks\n"


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    # It has failed, but only by exceeding a time.
    SLOW = "slow"
    # In a file: the seconds are computed.
    NOT_RUN = "not run"


class Result(NamedTuple):
    """One run of a job; `commit` ends with "+" if the checkout had changes."""

    job: str
    outcome: Outcome
    commit: str
    started: str
    seconds: int
    cpu_seconds: int
    lacks: str = ""


def read(*paths: Path) -> list[Result]:
    """Return the results in these files, the oldest first.

    Raises:
        ValueError: a line is damaged, for example by a merge.
    """
    results = []
    for path in filter(Path.exists, paths):
        for number, line in enumerate(path.read_text("utf-8").splitlines()[1:], 2):
            try:
                job, outcome, commit, started, seconds, cpu, *lacks = line.split("\t", 6)
                times = started, int(seconds), int(cpu)
                results.append(Result(job, Outcome(outcome), commit, *times, *lacks))
            except ValueError:
                raise ValueError(f"{path}:{number} is no result. Delete that line.") from None
    return sorted(dict.fromkeys(results), key=lambda result: result.started)


def append(path: Path, results: Iterable[Result]) -> None:
    """Add results to a file; none replaces an earlier one."""
    with path.open("a", encoding="utf-8") as file:
        lines = ("\t".join(map(str, result)).rstrip() + "\n" for result in results)
        file.write(("" if file.tell() else _HEAD) + "".join(lines))


def write(path: Path, results: Iterable[Result]) -> None:
    """Replace a file's results."""
    path.write_text("")
    append(path, sorted(results, key=lambda result: (result.job, result.started)))


def by_urgency(
    jobs: Iterable[Job], latest: Mapping[str, Result], affected: Container[str] = ()
) -> list[Job]:
    """Sort jobs: the failed ones, the `affected` ones, then the others; the oldest result first."""

    def urgency(job: Job) -> tuple[bool, bool, str]:
        result = latest.get(job.name)
        has_failed = result is not None and result.outcome in {Outcome.FAILED, Outcome.SLOW}
        started = result.started if result and result.outcome is not Outcome.NOT_RUN else ""
        return not has_failed, job.name not in affected, started

    return sorted(jobs, key=urgency)
