"""Every job of the suite. Paths are relative to the checkout."""

import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from tests.chaos import long_run, suite
from tests.model.__main__ import CONTROLS_NAME, SEARCHES
from tests.mutants import catalogue
from tests.mutants.runner import wide_tests
from tests.sim.group.report import MARKED_SEEDS
from tests.sim.small_scope.__main__ import scopes
from tests.support.tracebacks import PROCESS_MARKS

from .inputs import Sources
from .job import WEEKLY, Job, Load
from .runner import REPORT
from .sanitizers import TESTS as SANITIZED

LOGS = Path("build/jobs")
FRESH_CPU_MINUTES, PURE_SEEDS = 5, range(100, 230)
COMBINED_SEEDS, COMBINED_SEEDS_PER_JOB = range(20), 10
SMALL_CASES_NODES = 4

# Files whose tests assert a latency, or start so many workers that other jobs would time out.
_ALONE = {
    "tests/chaos/workers/test_promises.py",
    "tests/interop/workers/test_table.py",
    "tests/interop/relay/test_cost.py",
    "tests/interop/relay/test_drill.py",
    "tests/interop/test_java_failover.py",
    "tests/chaos/test_silent_hosts.py",
}
# Files that would take over ten minutes -> the number of jobs that share their tests.
_SPLIT = {
    "tests/drill/kubernetes/test_pods.py": 3,
    "tests/chaos/test_payments.py": 3,
    "tests/chaos/test_grpc.py": 3,
    "tests/chaos/workers/test_promises.py": 3,
    "tests/interop/workers/test_table.py": 3,
    "tests/chaos/test_orders.py": 3,
    "tests/drill/test_celery_control.py": 2,
    "tests/drill/test_released_programs.py": 2,
    "tests/interop/test_moving.py": 2,
}
# Only the mutants need this file; the job sim/fixed has its seeds.
_WITHOUT_JOB = "tests/sim/group/test_clients.py"
_TESTS_OF_TESTS = ("mutants/", "shuffled", "tests/sim/group/test_detects.py")

_GRPC_TOOLS = ["go", "javac", "mvn"]
_PURE = {"LEDGERMQ_PURE": "1"}
_NO_PROCESSES = " and ".join(f"not {mark}" for mark in PROCESS_MARKS)

# The path of a file -> its tests -> their marks.
Tests = dict[str, dict[str, set[str]]]


def table() -> list[Job]:
    """Return all jobs, in the order in which jobs without a result run.

    Raises:
        ValueError: git cannot list the files, or pytest cannot collect the tests.
    """
    sources, tests = Sources(), _collect()
    jobs = [
        *_process_files(sources, tests),
        *_faults(sources),
        *simulations(sources),
        *searches(sources),
        *_mutants(sources, tests),
        *_without_processes(sources, tests),
    ]
    jobs = [
        replace(job, marks=job.marks | {WEEKLY}) if job.name.startswith(_TESTS_OF_TESTS) else job
        for job in jobs
    ]
    return sorted(jobs, key=lambda job: job.load is Load.ALONE)


def _python(module: str, *arguments: object) -> list[str]:
    return [sys.executable, "-m", module, *map(str, arguments)]


def _collect() -> Tests:
    listing = _python("pytest", "--collect-only", "-qq", "-p", "tests.jobs.listing")
    collected = subprocess.run(listing, capture_output=True, text=True, check=False)
    if collected.returncode:
        raise ValueError(f"pytest cannot collect the tests:\n{collected.stdout}{collected.stderr}")
    tests: Tests = defaultdict(dict)
    for line in collected.stdout.splitlines():
        if "\t" in line:
            test, _, marks = line.rpartition("\t")
            tests[test.partition("::")[0]][test] = set(marks.split())
    return tests


def _process_files(sources: Sources, tests: Tests) -> Iterator[Job]:
    """One job for each file with tests that start processes."""
    selection = ("-m", " or ".join(PROCESS_MARKS))
    pytest = _python("pytest", "-q", "--timeout=300", f"--junitxml={REPORT}", *selection)
    for path, marks_of in tests.items():
        found = [test for test, marks in marks_of.items() if marks & {*PROCESS_MARKS}]
        if not found or path == _WITHOUT_JOB:
            continue
        marks = frozenset(PROCESS_MARKS) & set().union(*marks_of.values())
        load, parts = Load.ALONE if path in _ALONE else Load.WAITS, _SPLIT.get(path, 1)
        for part in range(parts):
            name, chosen = (
                (f"{path}/{part + 1}", found[part::parts]) if parts > 1 else (path, [path])
            )
            yield Job(name, [*pytest, *chosen], load, sources.checkout(path), marks=marks)


def _faults(sources: Sources) -> Iterator[Job]:
    """Seeded faults and operations on real processes."""
    command, inputs = _python("tests.chaos", "run"), sources.checkout("tests.chaos")
    yield Job(f"faults/{len(suite.SEEDS)}-runs", command, Load.WAITS, inputs, needs=["go"])
    outages = _python("tests.chaos", "long", "--faults", 0, "--trials", long_run.LEAST_TRIALS)
    yield Job("faults/outages", outages, Load.ALONE, inputs, needs=["go"])
    for seed in suite.GRPC_SEEDS:
        options = "--grpc", "--seed", str(seed), "--faults", str(suite.GRPC_FAULTS)
        grpc = [*command, *options, "--out", f"build/chaos/grpc-{seed}"]
        yield Job(f"faults/grpc-{seed}", grpc, Load.ALONE, inputs, needs=_GRPC_TOOLS)
    module = "tests.chaos.combined"
    command = _python(module, "--grpc", "--seeds", len(suite.GRPC_SEEDS), "--jobs", 3)
    yield Job("combined/grpc", command, Load.ALONE, sources.checkout(module), needs=_GRPC_TOOLS)
    for first in COMBINED_SEEDS[::COMBINED_SEEDS_PER_JOB]:
        command = _python(module, "--first", first, "--seeds", COMBINED_SEEDS_PER_JOB)
        yield Job(f"combined/{first:02}", command, Load.ALONE, sources.checkout(module))


def simulations(sources: Sources) -> Iterator[Job]:
    """The jobs of the group simulation."""
    module = "tests.sim.group"

    def job(name: str, *arguments: object, pure: bool = False) -> Job:
        command, inputs = _python(module, "--jobs", 2, *arguments), sources.imported(module)
        return Job(f"sim/{name}", command, Load.COMPUTES, inputs, env=_PURE if pure else {})

    yield job("fixed", "--seeds", MARKED_SEEDS)
    yield job("found", "--seeds", 0, "--found")
    yield job("fresh", "--seeds", 0, "--fresh-minutes", FRESH_CPU_MINUTES)
    yield job("pure", "--first", PURE_SEEDS.start, "--seeds", len(PURE_SEEDS), pure=True)


def searches(sources: Sources) -> Iterator[Job]:
    """The exhaustive searches on the Raft core and on its model."""
    inputs = sources.imported("tests.sim.small_scope")
    for scope in scopes(SMALL_CASES_NODES):
        command = _python("tests.sim.small_scope", "--jobs", 1, "--only", scope)
        yield Job(f"small-cases/{scope}", command, Load.COMPUTES, inputs)
    inputs = sources.imported("tests.model")
    for name in (CONTROLS_NAME, *(search.name for search in SEARCHES)):
        command = _python("tests.model", "--jobs", 1, "--only", name)
        yield Job(f"model/{name}", command, Load.COMPUTES, inputs, needs=["spin", "cc"])


def _mutants(sources: Sources, tests: Tests) -> Iterator[Job]:
    for path in sorted(catalogue.FOLDER.glob("*.toml")):
        places = tuple(
            place.partition("::")[0]
            for mutant in catalogue.load(path.stem)
            for place in (*mutant.tests, *wide_tests(mutant.file, Path()))
        )
        inputs = sources.checkout("tests.mutants", *(f for f in tests if f.startswith(places)))
        command = _python("tests.mutants", "--from", path.stem)
        yield Job(f"mutants/{path.stem}", command, Load.ALONE, inputs)


def _without_processes(sources: Sources, tests: Tests) -> Iterator[Job]:
    def files(*marks: str) -> list[str]:
        """Return the files that have a test with one of these marks."""
        return [path for path, of in tests.items() if set().union(*of.values()) & {*marks}]

    def pytest(name: str, marks: str, paths: list[str], *options: str, pure: bool = False) -> Job:
        command = ["./test.sh", "pytest", "-m", f"{_NO_PROCESSES} and {marks}", *options, *paths]
        return Job(name, command, Load.ALONE, sources.checkout(*paths), env=_PURE if pure else {})

    yield Job("site", _python("manual", "--check"), Load.WAITS, sources.checkout("manual"))
    folders = defaultdict[str, list[str]](list)
    for path in files("thorough", "hypothesis"):
        folders[Path(path).parts[1]].append(path)
    for folder, paths in folders.items():
        yield pytest(f"thorough/{folder}", "(thorough or hypothesis)", paths)
    paths = [p for p in files("thorough") if p.startswith(("tests/unit", "tests/integration"))]
    yield pytest("pure/thorough", "thorough and not compiled", paths, pure=True)
    slow = {*PROCESS_MARKS, "thorough"}
    quick = [path for path, of in tests.items() if any(not m & slow for m in of.values())]
    yield pytest("pure/quick", "not thorough and not compiled", quick, pure=True)
    plugins = "random_order", "tests.support.busy", "tests.support.stalls"
    hardships = *(f"-p{plugin}" for plugin in plugins), "--random-order"
    yield pytest("shuffled", "not thorough", quick, "--hypothesis-profile=quick", *hardships)
    module = "tests.jobs.sanitizers"
    inputs = sources.checkout(module, *(path for path in tests if path.startswith(SANITIZED)))
    yield Job("sanitizers", _python(module), Load.WAITS, inputs, needs=["cc"])
