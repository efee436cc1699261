"""A job, and the rule for which jobs share the machine."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

# The exit code of a job that lacks a tool or an input; Automake's tests use the same number.
EXIT_NOT_RUN = 77
# The cores that a job with processes uses on average, and the share of a core that jobs get.
_WAITING_CORES, _USABLE = 0.65, 0.85
# The time that is assumed for a job without a result.
UNKNOWN_S = 120


class Load(Enum):
    """How a job uses the machine."""

    # Real processes, which mostly wait.
    WAITS = auto()
    # Uses one core and no wall clock, so it runs at a low priority.
    COMPUTES = auto()
    # Uses all cores, or asserts a latency.
    ALONE = auto()


@dataclass(frozen=True)
class Job:
    """A command that passes or fails, as a rule within ten minutes.

    Attributes:
        name: the first part, up to a slash, is a group of jobs.
        needs: programs on the PATH.
        marks: further groups of the job: the pytest marks of its tests.
        is_core: every release check runs it. The other jobs take turns.
        inputs: starts of paths. A job with any is not regular: it runs only after one changes.
    """

    name: str
    command: Sequence[str]
    load: Load
    needs: Sequence[str] = ()
    marks: frozenset[str] = frozenset()
    env: Mapping[str, str] = field(default_factory=dict)
    is_core: bool = False
    inputs: tuple[str, ...] = ()

    def matches(self, word: str) -> bool:
        """Whether a word of the command line selects this job."""
        return self.name.startswith(word) or word in self.marks


def next_job(waiting: Sequence[Job], running: Sequence[Job], cores: int) -> Job | None:
    """Return the first job that may start beside the running ones.

    A job that runs alone is not overtaken once it is first in line.
    """
    if not running:
        return waiting[0] if waiting else None
    loads = [job.load for job in running]
    if Load.ALONE in loads or len(loads) > cores or (waiting and waiting[0].load is Load.ALONE):
        return None
    fitting = {Load.WAITS, Load.COMPUTES} if loads.count(Load.COMPUTES) < cores else {Load.WAITS}
    return next((job for job in waiting if job.load in fitting), None)


def estimate_s(
    jobs: Sequence[Job], expected_s: Mapping[str, int], cpu_s: Mapping[str, int], cores: int
) -> int:
    """Return how long these jobs take together: by their schedule, or by their CPU time.

    A job that computes counts with its `cpu_s`, because it also waits for jobs of a higher
    priority. The others have servers, whose time `cpu_s` lacks.
    """

    def seconds(job: Job) -> int:
        computed_s = cpu_s.get(job.name) if job.load is Load.COMPUTES else None
        return computed_s or expected_s.get(job.name, UNKNOWN_S)

    waiting, now_s = list(jobs), 0
    ends: list[tuple[int, Job]] = []
    while waiting or ends:
        while job := next_job(waiting, [running for _, running in ends], cores):
            waiting.remove(job)
            ends.append((now_s + seconds(job), job))
        ends.sort(key=lambda end: end[0])
        now_s, _ = ends.pop(0)
    usable = _USABLE * cores
    used = {Load.WAITS: _WAITING_CORES, Load.COMPUTES: 1, Load.ALONE: usable}
    return max(now_s, round(sum(seconds(job) * used[job.load] for job in jobs) / usable))
