"""The latest result of each job, and the order of jobs that follows from them."""

from collections.abc import Iterable, Mapping
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from .job import Job

# Replaces the hash if an input changed during the run.
CHANGED = "changed"
_HEAD = "# Written by ./test.sh all: job, outcome, hash of the inputs, start in UTC, seconds.\n"


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    NOT_RUN = "not run"


class Result(NamedTuple):
    outcome: Outcome
    digest: str
    started: str
    seconds: int

    def holds_for(self, digest: str) -> bool:
        """Whether the job has passed on exactly these inputs."""
        return self.digest == digest and self.outcome is Outcome.PASSED


def read(path: Path) -> dict[str, Result]:
    """Return the results by the name of their job.

    Raises:
        ValueError: a line is damaged, for example by a merge.
    """
    results = {}
    lines = path.read_text("utf-8").splitlines() if path.exists() else []
    for number, line in enumerate(lines[1:], 2):
        try:
            name, outcome, digest, started, seconds = line.split("\t")
            results[name] = Result(Outcome(outcome), digest, started, int(seconds))
        except ValueError:
            raise ValueError(f"{path}:{number} is no result. Delete that line.") from None
    return results


def write(path: Path, results: Mapping[str, Result]) -> None:
    """Replace the file in one step, so that an interrupted run leaves a whole one."""
    lines = ("\t".join(map(str, (name, *results[name]))) + "\n" for name in sorted(results))
    part = path.with_suffix(".part")
    part.write_text(_HEAD + "".join(lines), "utf-8")
    part.replace(path)


def by_urgency(jobs: Iterable[Job], results: Mapping[str, Result]) -> list[Job]:
    """Sort jobs: the failed ones, those without a result, then by the age of their success."""

    def urgency(job: Job) -> tuple[bool, str]:
        result = results.get(job.name)
        return (result.outcome is not Outcome.FAILED, result.started) if result else (True, "")

    return sorted(jobs, key=urgency)
