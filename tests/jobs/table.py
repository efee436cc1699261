"""Every job of the suite. Paths are relative to the checkout."""

import random
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from tests.chaos import long_run, suite
from tests.model.__main__ import CONTROLS_NAME, SEARCHES
from tests.mutants import catalogue
from tests.sim.group.report import SAMPLE_SEEDS
from tests.sim.small_scope.__main__ import scopes
from tests.support.releases import RELEASES
from tests.support.tracebacks import PROCESS_MARKS

from .job import Job, Load
from .runner import FOLDER, REPORT

LOGS = Path("build/jobs")
FRESH_CPU_MINUTES, PURE_CPU_MINUTES = 5, 2
COMBINED_SEEDS = 4
SMALL_CASES_NODES = 4
# Most users have it. All other jobs run on the Python of `.python-version`.
NEWEST_PYTHON = "python3.15"
# Rounds begin for so long; the last ones and the repetitions take about eight minutes more.
STORY_MINUTES = 3

# The files with processes whose sample is in the core of the release check.
_CORE_FILES = {
    "tests/chaos/test_drill.py",
    "tests/chaos/test_full_disks.py",
    "tests/chaos/workers/test_promises.py",
    "tests/drill/test_fast_try.py",
    "tests/drill/test_readme.py",
    "tests/drill/test_released_programs.py",
    "tests/drill/test_wheel.py",
    "tests/interop/test_java_clients.py",
    "tests/interop/test_java_failover.py",
    "tests/interop/test_proxy.py",
    "tests/interop/test_rollback.py",
    "tests/interop/test_upgrade.py",
}
_SAMPLES = Path("tests/jobs/samples.toml")
_FIRST_SAMPLE_SEED = 0x800  # these seeds draw size limits, and have locks
_OF_ALL_RELEASES = "tests/golden/test_releases.py", "tests/unit/client/test_released_api.py"

# Files whose tests assert a latency, or start so many workers that other jobs would time out.
_ALONE = {
    "tests/chaos/workers/test_promises.py",
    "tests/interop/workers/test_table.py",
    "tests/interop/relay/test_cost.py",
    "tests/interop/relay/test_drill.py",
    "tests/interop/test_java_failover.py",
    "tests/interop/test_large_disks.py",
    "tests/chaos/test_fast_writers.py",
    "tests/chaos/test_silent_hosts.py",
    "tests/drill/test_raft_outages.py",
    *(
        f"tests/drill/production/test_{name}.py"
        for name in ("changes", "first_steps", "members", "upgrade")
    ),
    "tests/drill/test_raft_page.py",
}
# Files that would take over ten minutes -> the number of jobs that share the other tests.
_SPLIT = {
    "tests/drill/kubernetes/test_pods.py": 3,
    "tests/chaos/test_grpc.py": 3,
    "tests/chaos/test_full_disks.py": 2,
    "tests/chaos/workers/test_promises.py": 3,
    "tests/interop/workers/test_table.py": 3,
    "tests/chaos/test_orders.py": 2,
    "tests/drill/test_celery_control.py": 2,
    "tests/drill/test_released_programs.py": 2,
    "tests/interop/test_moving.py": 2,
}
# Each test of the emulated machine is a job.
_GUEST = "tests/drill/guest/"
# Only the mutants need this file; `make sim` has its seeds.
_WITHOUT_JOB = "tests/sim/group/test_clients.py"

# The long jobs that are not regular: the start of their names -> their inputs, besides their file.
# Chart.yaml is no input, because every release changes its version.
_CHART = [f"deploy/helm/ledgermq/{part}" for part in ("files/", "templates/", "values")]
_DEPLOYED = "deploy/container/", *_CHART, "ledgermq/tooling/ready.py", "ledgermq/process/probes.py"
_MACHINE = [str(path) for path in Path(_GUEST).glob("*") if not path.match("test_*")]
_APPLIED = "tests/drill/production/site.py", "ledgermq/deploy/", "deploy/ledgermq-"
_INPUTS = {
    "model/": ("tests/model/",),
    "small-cases/": (
        *("dledger/raft/", "dledger/divergence.py", "dledger/member_", "tests/sim/small_scope/"),
        *(f"tests/sim/{name}.py" for name in ("harness", "invariants", "node", "store")),
    ),
    f"{_GUEST}test_power": (
        *_MACHINE,
        "dledger/store/",
        "broker/standalone/",
        "ledgermq/base/flush",
    ),
    _GUEST: (*_MACHINE, *_DEPLOYED),
    "tests/drill/kubernetes/": ("tests/drill/kubernetes/", *_DEPLOYED),
    "tests/drill/containers/test_compose.py/": ("tests/drill/containers/", *_DEPLOYED),
    "tests/chaos/library/test_histories.py/": ("tests/chaos/library/", "dledger/"),
    "tests/interop/test_large_disks": ("broker/retention/",),
    "tests/drill/production/test_upgrade": (*_APPLIED, "ledgermq/__init__.py"),
    "tests/drill/production/": _APPLIED,
    "tests/sim/group/test_detects.py/": ("tests/sim/group/",),
}

_GRPC_TOOLS = ["go", "javac", "mvn"]
_FEW_EXAMPLES = "--hypothesis-profile=quick"
_PURE = {"LEDGERMQ_PURE": "1"}
_NO_PROCESSES = " and ".join(f"not {mark}" for mark in PROCESS_MARKS)

# The path of a file -> its tests -> their marks.
Tests = dict[str, dict[str, set[str]]]


def table() -> list[Job]:
    """Return all jobs, in the order in which jobs without a result run.

    Raises:
        ValueError: pytest cannot collect the tests, or a sample is empty.
    """
    tests = _collect()
    jobs = [
        *_process_files(tests),
        *_stories(),
        *_faults(),
        *_simulations(),
        *_searches(),
        *_mutants(),
        *_without_processes(tests),
    ]
    return sorted(map(_with_inputs, jobs), key=lambda job: job.load is Load.ALONE)


def _with_inputs(job: Job) -> Job:
    file = re.findall(r"tests/.*\.py", job.name)
    found = ((*inputs, *file) for start, inputs in _INPUTS.items() if job.name.startswith(start))
    return replace(job, inputs=next(found, job.inputs))


def _python(module: str, *arguments: object) -> list[str]:
    return [sys.executable, "-m", module, *map(str, arguments)]


def _collect() -> Tests:
    listing = _python("pytest", "--collect-only", "-qq", "-p", "tests.jobs.listing")
    collected = subprocess.run(listing, capture_output=True, text=True, check=False)
    if collected.returncode:
        errors = collected.stdout.partition(" ERRORS ")[2] + collected.stderr
        raise ValueError(f"pytest cannot collect the tests:\n{errors}")
    tests: Tests = defaultdict(dict)
    for line in collected.stdout.splitlines():
        if "\t" in line:
            test, _, marks = line.rpartition("\t")
            tests[test.partition("::")[0]][test] = set(marks.split())
    return tests


def _samples(tests: Tests) -> dict[str, list[str]]:
    """Return the tests that samples.toml selects, by the path of their file."""
    found = {}
    for folder, patterns in tomllib.loads(_SAMPLES.read_text("utf-8")).items():
        for name, pattern in patterns.items():
            path, wanted = f"tests/{folder}/{name}.py", pattern.replace("LAST", RELEASES[-1])
            found[path] = [t for t in tests.get(path, ()) if re.search(wanted, t[len(path) :])]
            if not found[path]:
                raise ValueError(f"{_SAMPLES} selects no test of {path}. Correct that line.")
    return found


def _process_files(tests: Tests) -> Iterator[Job]:
    """For each file with tests that start processes: its sample, and jobs for the other tests."""
    pytest = _python(
        "pytest", "-q", "--timeout=300", f"--junitxml={REPORT}", f"--basetemp={FOLDER}"
    )
    samples = _samples(tests)
    for path, marks_of in tests.items():
        found = [test for test, marks in marks_of.items() if marks & {*PROCESS_MARKS}]
        if not found or path == _WITHOUT_JOB:
            continue
        marks = frozenset(PROCESS_MARKS) & set().union(*marks_of.values())
        if path.startswith(_GUEST):
            for number, test in enumerate(found, 1):
                command = [*pytest, test]
                yield Job(f"{path}/{number}", command, Load.ALONE, marks=marks)
            continue
        load, parts = Load.ALONE if path in _ALONE else Load.WAITS, _SPLIT.get(path, 1)
        sample = samples.get(path, found)
        yield Job(path, [*pytest, *sample], load, marks=marks, is_core=path in _CORE_FILES)
        others = [test for test in found if test not in sample]
        for part in range(min(parts, len(others))):
            command = [*pytest, *others[part::parts]]
            yield Job(f"{path}/{part + 1}", command, load, marks=marks)


def _stories() -> Iterator[Job]:
    command = _python("tests.stories", "--minutes")
    yield Job("stories/fresh", [*command, str(STORY_MINUTES)], Load.ALONE, is_core=True)
    found = sorted(Path("tests/stories/found").glob("*.story"))
    yield Job(
        "stories/found", _python("tests.stories", "--jobs", 3, *found), Load.WAITS, is_core=True
    )


def _faults() -> Iterator[Job]:
    """Seeded faults and operations on real processes."""
    command = _python("tests.chaos", "run")
    first = [*command, "--seed", str(suite.SEEDS[0]), "--out", "build/chaos/sample"]
    yield Job("faults/sample", first, Load.WAITS, ["go"], is_core=True)
    # An odd seed has a group of five. A failure's log names the seed.
    yield Job("faults/fresh", [*command, "--seed", str(_fresh_seed() | 1)], Load.WAITS, ["go"])
    outages = _python("tests.chaos", "long", "--faults", 0, "--trials", long_run.LEAST_TRIALS)
    yield Job("faults/outages", outages, Load.ALONE, ["go"])
    options = "--grpc", "--seed", str(_fresh_seed()), "--faults", str(suite.GRPC_FAULTS)
    yield Job("faults/grpc", [*command, *options], Load.ALONE, _GRPC_TOOLS)
    module = "tests.chaos.combined"
    # The seed chooses the official gRPC client.
    command = _python(module, "--grpc", "--first", _fresh_seed(), "--seeds", 1)
    yield Job("combined/grpc", command, Load.ALONE, _GRPC_TOOLS)
    command = _python(module, "--first", _fresh_seed(), "--seeds", COMBINED_SEEDS)
    yield Job("combined/fresh", command, Load.ALONE)


def _fresh_seed() -> int:
    return random.SystemRandom().randrange(1 << 24)


def _simulations() -> Iterator[Job]:
    def job(name: str, *arguments: object, is_core: bool = False) -> Job:
        command = _python("tests.sim.group", "--jobs", 1, *arguments)
        env = _PURE if name == "pure" else {}
        return Job(f"sim/{name}", command, Load.COMPUTES, env=env, is_core=is_core)

    yield job("sample", "--first", _FIRST_SAMPLE_SEED, "--seeds", SAMPLE_SEEDS, is_core=True)
    yield job("found", "--seeds", 0, "--found", is_core=True)
    yield job("fresh", "--seeds", 0, "--fresh-minutes", FRESH_CPU_MINUTES)
    yield job("pure", "--seeds", 0, "--fresh-minutes", PURE_CPU_MINUTES)


def _searches() -> Iterator[Job]:
    """The exhaustive searches on the Raft core and on its model."""
    for scope in scopes(SMALL_CASES_NODES):
        command = _python("tests.sim.small_scope", "--jobs", 1, "--only", scope)
        yield Job(f"small-cases/{scope}", command, Load.COMPUTES)
    for name in (CONTROLS_NAME, *(search.name for search in SEARCHES)):
        command = _python("tests.model", "--jobs", 1, "--only", name)
        yield Job(f"model/{name}", command, Load.COMPUTES, ["spin", "cc"])


def _mutants() -> Iterator[Job]:
    """The inputs of each table are the files that it changes, and the tests that must notice."""
    for name in sorted(path.stem for path in catalogue.FOLDER.glob("*.toml")):
        command = _python("tests.mutants", "--from", name)
        paths = {p.partition("::")[0] for m in catalogue.load(name) for p in (m.file, *m.tests)}
        inputs = f"tests/mutants/{name}.toml", *sorted(paths)
        yield Job(f"mutants/{name}", command, Load.ALONE, inputs=inputs)


def _without_processes(tests: Tests) -> Iterator[Job]:
    def files(*marks: str) -> list[str]:
        """Return the files that have a test with one of these marks."""
        return [path for path, of in tests.items() if set().union(*of.values()) & {*marks}]

    def pytest(name: str, marks: str, *arguments: str, is_core: bool = False) -> Job:
        command = ["./test.sh", "pytest", "-m", f"{_NO_PROCESSES} and {marks}", *arguments]
        env = _PURE if name.startswith("pure/") else {}
        return Job(name, command, Load.ALONE, env=env, is_core=is_core)

    counts = _python("bench.counts")
    yield Job("counts", counts, Load.WAITS, ["cc", "valgrind", "ip"], is_core=True)
    yield Job("site", _python("docgen", "--check"), Load.WAITS, is_core=True)
    yield Job("releases", _python("pytest", "-q", *_OF_ALL_RELEASES), Load.WAITS, is_core=True)
    folders = defaultdict[str, list[str]](list)
    for path in files("thorough", "hypothesis"):
        folders[Path(path).parts[1]].append(path)
    for folder, paths in folders.items():
        is_core = folder != "sim"  # the core has two other jobs of the simulation
        yield pytest(f"thorough/{folder}", "(thorough or hypothesis)", *paths, is_core=is_core)
    paths = [p for p in files("thorough") if p.startswith(("tests/unit", "tests/integration"))]
    yield pytest("pure/thorough", "thorough and not compiled", *paths)
    slow = {*PROCESS_MARKS, "thorough"}
    quick = [path for path, of in tests.items() if any(not m & slow for m in of.values())]
    plugins = "random_order", "tests.support.busy", "tests.support.stalls"
    hardships = *(f"-p{plugin}" for plugin in plugins), "--random-order", _FEW_EXAMPLES
    yield pytest("pure/quick", "not thorough and not compiled", _FEW_EXAMPLES, *quick)
    third = random.SystemRandom().sample(quick, len(quick) // 3)
    yield pytest("shuffled/quick", "not thorough", *hardships, *third)
    newest = _python("tests.jobs.other_python", NEWEST_PYTHON)
    yield Job("newest-python", newest, Load.ALONE, [NEWEST_PYTHON, "cc", *_GRPC_TOOLS])
    of_clients = [p for p in quick if {"client", "celery_transport"} & {*Path(p).parts}]
    yield pytest(
        "eager/clients", "not thorough", "-ptests.support.eager", _FEW_EXAMPLES, *of_clients
    )
    yield Job("sanitizers/all", _python("tests.jobs.sanitizers"), Load.WAITS, ["cc"])
