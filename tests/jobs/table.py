"""Every job of the suite. Paths are relative to the checkout."""

import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.chaos import long_run, suite
from tests.model.__main__ import CONTROLS_NAME, SEARCHES
from tests.mutants.catalogue import FOLDER as MUTANTS
from tests.sim.small_scope.__main__ import scopes

from .job import Job, Load
from .runner import REPORT

LOGS = Path("build/jobs")
SEEDS, PURE_SEEDS, SEEDS_PER_JOB = range(2000), range(100, 230), 100
COMBINED_SEEDS, COMBINED_SEEDS_PER_JOB = range(50), 10
SMALL_CASES_NODES = 4

PROCESS_MARKS = ("slow", "chaos", "interop")
# Files whose tests assert a latency.
_ALONE = {"tests/interop/test_java_failover.py", "tests/chaos/test_silent_hosts.py"}
# Files that would take over ten minutes -> the number of jobs that share their tests.
_SPLIT = {
    "tests/drill/kubernetes/test_pods.py": 3,
    "tests/chaos/test_payments.py": 3,
    "tests/chaos/test_orders.py": 10,
    "tests/drill/test_celery_control.py": 2,
    "tests/interop/test_moving.py": 2,
}

_PURE = {"LEDGERMQ_PURE": "1"}
_NO_PROCESSES = " and ".join(f"not {mark}" for mark in PROCESS_MARKS)
_QUICK = f"{_NO_PROCESSES} and not thorough"
_FEW_EXAMPLES = "--hypothesis-profile=quick"


def table() -> list[Job]:
    """Return all jobs, in the order in which jobs without a result run.

    Raises:
        ValueError: pytest cannot collect the tests.
    """
    jobs = [*_process_files(), *_faults(), *_simulations(), *_searches(), *_without_processes()]
    return sorted(jobs, key=lambda job: job.load is Load.ALONE)


def _python(module: str, *arguments: object) -> list[str]:
    return [sys.executable, "-m", module, *map(str, arguments)]


def _process_files() -> Iterator[Job]:
    """One job for each file with tests that start processes."""
    selection = ("-m", " or ".join(PROCESS_MARKS))
    listing = _python("pytest", "--collect-only", "-qq", "-p", "tests.jobs.listing", *selection)
    collected = subprocess.run(listing, capture_output=True, text=True, check=False)
    if collected.returncode:
        raise ValueError(f"pytest cannot collect the tests:\n{collected.stdout}{collected.stderr}")
    tests, marks = defaultdict[str, list[str]](list), defaultdict[str, set[str]](set)
    for line in collected.stdout.splitlines():
        if "\t" in line:
            test, _, names = line.rpartition("\t")
            path = test.partition("::")[0]
            tests[path].append(test)
            marks[path].update(set(names.split()) & set(PROCESS_MARKS))
    pytest = _python("pytest", "-q", "--timeout=300", f"--junitxml={REPORT}", *selection)
    for path, found in tests.items():
        load, parts = Load.ALONE if path in _ALONE else Load.WAITS, _SPLIT.get(path, 1)
        for part in range(parts):
            name, chosen = (
                (f"{path}/{part + 1}", found[part::parts]) if parts > 1 else (path, [path])
            )
            yield Job(name, [*pytest, *chosen], load, marks=frozenset(marks[path]))


def _faults() -> Iterator[Job]:
    """Seeded faults and operations on real processes."""
    command = _python("tests.chaos", "run")
    yield Job(f"faults/{len(suite.SEEDS)}-runs", command, Load.WAITS, needs=["go"])
    outages = _python("tests.chaos", "long", "--faults", 0, "--trials", long_run.LEAST_TRIALS)
    yield Job("faults/outages", outages, Load.ALONE, needs=["go"])
    for first in COMBINED_SEEDS[::COMBINED_SEEDS_PER_JOB]:
        seeds = ("--first", first, "--seeds", COMBINED_SEEDS_PER_JOB)
        yield Job(f"combined/{first:02}", _python("tests.chaos.combined", *seeds), Load.ALONE)


def _simulations() -> Iterator[Job]:
    def seeds(part: range, *arguments: object) -> list[str]:
        return _python("tests.sim.group", "--first", part.start, "--seeds", len(part), *arguments)

    reports = []
    for at in range(0, len(SEEDS), SEEDS_PER_JOB):
        reports.append(LOGS / f"sim-{at:04}.json")
        command = seeds(SEEDS[at : at + SEEDS_PER_JOB], "--json", reports[-1])
        yield Job(f"sim/{at:04}", command, Load.COMPUTES)
    yield Job("sim/fresh", seeds(range(0), "--fresh", SEEDS_PER_JOB), Load.COMPUTES)
    for at in range(0, len(PURE_SEEDS), SEEDS_PER_JOB):
        part = PURE_SEEDS[at : at + SEEDS_PER_JOB]
        yield Job(f"sim/pure-{part.start:04}", seeds(part), Load.COMPUTES, env=_PURE)
    yield Job("sim/minimums", _python("tests.sim.group.minimums", *reports), Load.ALONE)


def _searches() -> Iterator[Job]:
    for scope in scopes(SMALL_CASES_NODES):
        command = _python("tests.sim.small_scope", "--jobs", 1, "--only", scope)
        yield Job(f"small-cases/{scope}", command, Load.COMPUTES)
    for name in (CONTROLS_NAME, *(search.name for search in SEARCHES)):
        command = _python("tests.model", "--jobs", 1, "--only", name)
        yield Job(f"model/{name}", command, Load.COMPUTES, needs=["spin", "cc"])
    for path in sorted(MUTANTS.glob("*.toml")):
        command = _python("tests.mutants", "--from", path.stem)
        yield Job(f"mutants/{path.stem}", command, Load.ALONE)


def _without_processes() -> Iterator[Job]:
    def pytest(name: str, marks: str, *arguments: str, pure: bool = False) -> Job:
        command = ["./test.sh", "pytest", "-m", marks, *arguments]
        return Job(name, command, Load.ALONE, env=_PURE if pure else {})

    yield Job("default", ["./test.sh"], Load.ALONE)
    yield Job("check", ["./test.sh", "check"], Load.ALONE)
    yield Job("site", _python("manual", "--check"), Load.WAITS)
    thorough = f"{_NO_PROCESSES} and (thorough or hypothesis)"
    folders = [f"tests/{name}" for name in ("integration", "property", "sim")]
    for folder in folders:
        yield pytest(f"thorough/{Path(folder).name}", thorough, folder)
    # Also those of any other folder.
    yield pytest("thorough/unit", thorough, *(f"--ignore={folder}" for folder in folders))
    yield pytest("pure/quick", f"{_QUICK} and not compiled", pure=True)
    marks = f"{_NO_PROCESSES} and thorough and not compiled"
    yield pytest("pure/thorough", marks, "tests/unit", "tests/integration", pure=True)
    yield pytest("stalls", _QUICK, _FEW_EXAMPLES, "-p", "tests.support.stalls")
    yield pytest("shuffled", _QUICK, _FEW_EXAMPLES, "--random-order", "-p", "tests.support.busy")
    yield Job("sanitizers", _python("tests.jobs.sanitizers"), Load.WAITS, needs=["cc"])
