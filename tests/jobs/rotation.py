"""Which jobs a release check takes beside its core, and which are overdue."""

import re
import tomllib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path

from .job import Job
from .results import Outcome, Result

# The check must fit into 60 minutes; the rest is for the error of the computed time.
PLANNED_S = 55 * 60
# Only `soak` runs a job that takes longer.
LONGEST_S = 10 * 60

_AREAS: dict[str, str] = tomllib.loads(Path(__file__).with_name("areas.toml").read_text("utf-8"))


def is_affected(job: Job, paths: Collection[str]) -> bool:
    """Whether one of these files is the job's file of tests, or is in one of the job's areas."""
    areas = tuple(area for area, names in _AREAS.items() if re.search(names, job.name))
    return any(path.startswith(areas) or job.name.startswith(path) for path in paths)


def choose(
    core: Sequence[Job], candidates: Iterable[Job], estimate_s: Callable[[list[Job]], int]
) -> list[Job]:
    """Return the core and each candidate that still fits, in the order of the candidates."""
    chosen = list(core)
    for job in candidates:
        if estimate_s([job]) <= LONGEST_S and estimate_s([*chosen, job]) <= PLANNED_S:
            chosen.append(job)
    return chosen


def overdue(jobs: Iterable[Job], latest: Mapping[str, Result], since: str) -> list[str]:
    """Return the names of the jobs whose latest result is not a success after the time `since`."""
    passed = {n for n, r in latest.items() if r.outcome is Outcome.PASSED and r.started >= since}
    return [job.name for job in jobs if job.name not in passed]
