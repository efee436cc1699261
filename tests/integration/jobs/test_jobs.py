"""The runner of jobs, with real but short jobs."""

import os
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.jobs import __main__ as command
from tests.jobs import results, rotation, runner, table
from tests.jobs.job import EXIT_NOT_RUN, Job, Load, estimate_s, next_job
from tests.jobs.results import Outcome, Result
from tests.support.cluster import ROOT

PYTEST = Job(
    "a",
    [sys.executable, "-m", "pytest", f"--junitxml={runner.REPORT}"],
    Load.WAITS,
    env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
    is_core=True,
)


def job(name, script="true", load=Load.ALONE, is_core=True, **more):
    words = ["sh", "-c", f"echo {name} >>../started; {script}"]
    return Job(name, words, load, is_core=is_core, **more)


class Suite:
    """A folder in which `run` is `./test.sh`."""

    def __init__(self, folder):
        self.jobs, self.commit = [], "c"
        # A commit -> the files that have changed since.
        self.changed = {}
        self.output = ""
        self._started = folder / "started"

    def run(self, *words):
        """Return the exit code, the last line, and the jobs that started."""
        self._started.write_text("")
        done = CliRunner().invoke(command.main, words, catch_exceptions=False)
        self.output = done.output
        return done.exit_code, done.output.splitlines()[-1], self._started.read_text().split()


@pytest.fixture
def suite(tmp_path, monkeypatch):
    made = Suite(tmp_path)
    (tmp_path / "checkout" / command.RESULTS).parent.mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "checkout")
    command.RELEASED.parent.mkdir(parents=True)
    monkeypatch.setattr(command, "_commit", lambda: made.commit + "+" * Path("changed").exists())
    monkeypatch.setattr(command, "_changed_since", lambda commit: made.changed.get(commit, []))
    monkeypatch.setattr(command, "_overdue_since", lambda: "2026")
    monkeypatch.setattr(command, "table", lambda: made.jobs)
    monkeypatch.setattr(command.signal, "signal", lambda *_: None)
    monkeypatch.setattr(runner, "_POLL_S", 0.001)
    return made


def once_failing(assertion):
    """A job of pytest that has this assertion only in its first run."""
    Path("test_a.py").write_text(
        "import os\ndef test_a():\n    if not os.path.exists('ran'):\n"
        f"        os.mkdir('ran')\n        assert {assertion}"
    )
    return PYTEST


def recorded(path=command.RESULTS):
    return [(result.job, result.outcome, result.commit) for result in results.read(path)]


def test_continues_after_a_failure_and_uses_no_earlier_result(suite):
    lacks = job("lacks", needs=["no-such-program"])
    suite.jobs = [job("red", "false"), lacks, job("skips", f"exit {EXIT_NOT_RUN}"), job("green")]
    expected = 1, "1 passed, 1 failed, 2 not run", ["red", "skips", "green", "red"]
    assert suite.run("all") == suite.run("all") == expected
    assert suite.run("all", "gr") == (0, "1 passed, 0 failed, 0 not run", ["green"])
    assert len(list(command.LOGS.glob("red.*.failed"))) == 4


def test_only_a_failed_job_keeps_its_folder(suite, monkeypatch, tmp_path_factory):
    monkeypatch.setattr("tempfile.tempdir", str(folder := tmp_path_factory.mktemp("temporary")))
    red, green = (f"touch {runner.FOLDER}/{name}" for name in ("red", "green"))
    suite.jobs = [job("red", f"{red}; false"), job("green", green)]
    suite.run("all")
    assert [path.name for path in folder.glob("ledgermq-job-*/*")] == ["red", "red"]


def passed(name, started, minutes, commit="old"):
    return Result(name, Outcome.PASSED, commit, started, 60 * minutes, 0)


def test_soak_leaves_out_the_core_and_every_run_is_recorded_in_the_checkout(suite):
    suite.jobs = [job("a"), job("b", is_core=False)]
    assert [suite.run("soak")[2], suite.run("all", "--core")[2]] == [["b"], ["a"]]
    assert recorded(command.RELEASED) == [("a", "passed", "c"), ("b", "passed", "c")]
    results.append(command.RESULTS, [passed("b", "9999", 11)])
    suite.commit = "next"
    assert suite.run("release")[::2] == (0, ["a"])
    assert sorted(recorded(command.RELEASED)) == [("a", "passed", "next"), ("b", "passed", "old")]


@pytest.mark.parametrize(
    ("changed", "taken"),
    [
        pytest.param([], {"oldest", "older"}, id="the oldest results"),
        pytest.param(["dledger/raft/state.py"], {"model/new", "oldest"}, id="a changed area"),
        pytest.param(["tests/test_new.py"], {"tests/test_new.py/1", "oldest"}, id="a changed test"),
    ],
)
def test_the_other_jobs_take_turns_in_the_time_that_the_core_leaves(suite, changed, taken):
    known = [
        passed("core", "2026-09", 36),
        passed("too-long", "2024", 11),
        passed("oldest", "2025-01", 9),
        passed("older", "2025-02", 9),
        passed("model/new", "2026-01", 9),
        passed("tests/test_new.py/1", "2026-02", 9),
    ]
    suite.jobs = [job(result.job, is_core=result.job == "core") for result in known]
    suite.changed = {"old": changed}
    results.append(command.RESULTS, known)
    code, _, started = suite.run("release")
    assert (code, set(started)) == (0, {"core", *taken})
    overdue = {line.split()[1] for line in suite.output.splitlines() if line.startswith("overdue")}
    assert overdue == {"too-long", "oldest", "older"} - taken


def test_the_core_runs_even_if_it_alone_takes_too_long(suite):
    suite.jobs = [job("core"), job("other", is_core=False)]
    results.append(command.RESULTS, [passed("core", "2026", 70)])
    assert suite.run("release")[::2] == (0, ["core"])


@pytest.mark.parametrize("script", [f"exit {EXIT_NOT_RUN}", "touch changed"])
def test_a_release_needs_every_job_and_one_commit(suite, script):
    suite.jobs = [job("a", script), job("b", "rm -f changed")]
    assert suite.run("release")[::2] == (1, ["a", "b"])
    assert ("a", "passed", "c") not in recorded(command.RELEASED)


def test_a_job_that_cannot_run_is_marked_with_its_reason_and_keeps_its_duration(suite):
    suite.jobs = [job("a", f"echo needs qemu; exit {EXIT_NOT_RUN}", is_core=False)]
    results.append(command.RELEASED, [passed("a", "2026", 9)])
    suite.run("soak")
    [result] = results.read(command.RELEASED)
    assert (result.outcome, result.seconds, result.lacks) == ("not run", 540, "needs qemu")


def test_a_job_with_inputs_runs_only_after_they_change(suite):
    suite.jobs = [job(name, is_core=False, inputs=("model/",)) for name in ("done", "never")]
    results.append(command.RELEASED, [passed("done", "2026", 1)])
    suite.changed = {"old": ["broker/a.py"]}
    assert suite.run("soak")[2] == ["never"]
    suite.changed = {"old": ["model/a.pml"]}
    assert suite.run("soak")[2] == ["done"]
    assert suite.run("all", "never")[2] == ["never"]


def test_a_lost_message_blocks_its_commit_although_the_repetition_passes(suite):
    suite.jobs = [once_failing("100 <= 99")]
    assert suite.run("release")[:2] == (1, "0 passed, 1 failed, 0 not run")
    assert recorded() == [("a", "failed", "c"), ("a", "passed", "c")]
    assert "a has failed on c" in suite.run("release")[1]


def test_an_exceeded_time_is_recorded_and_its_repetition_decides(suite):
    suite.jobs = [once_failing("3.2 < 3")]
    assert suite.run("release")[0] == 0
    assert recorded(command.RELEASED) == [("a", "slow", "c"), ("a", "passed", "c")]


def test_estimates_the_time_of_jobs_that_share_the_cores():
    jobs = [job("a", load=Load.WAITS), job("b", load=Load.WAITS), job("c", load=Load.WAITS)]
    expected_s = {"a": 10, "b": 25, "c": 20, "alone": 7}
    assert estimate_s([*jobs, job("alone"), job("never run")], expected_s, {}, cores=2) == 152
    assert estimate_s(jobs, dict.fromkeys("abc", 100), {"a": 1}, cores=2) == 115
    starved = [*jobs[:2], job("c", load=Load.COMPUTES)]
    assert estimate_s(starved, dict.fromkeys("abc", 100), {"c": 57}, cores=2) == 110


def test_takes_failed_jobs_first_then_the_oldest_and_keeps_to_its_minutes(suite):
    suite.jobs = [
        job(name, is_core=False) for name in ("newer", "long", "older", "never", "failed")
    ]
    known = [
        Result("long", Outcome.PASSED, "c", "2025-01-01", 400, 0),
        Result("older", Outcome.PASSED, "c", "2026-01-01", 1, 0),
        Result("newer", Outcome.PASSED, "c", "2026-02-01", 1, 0),
        Result("failed", Outcome.FAILED, "c", "2026-03-01", 1, 0),
    ]
    results.append(command.RESULTS, known)
    order = ["failed", "never", "older", "newer"]
    assert suite.run("soak", "--minutes", "5") == (0, "4 passed, 0 failed, 1 not run", order)
    assert results.read(command.RESULTS)[:4] == known
    assert recorded()[4:] == [(name, "passed", "c") for name in order]


@pytest.mark.thorough
def test_the_core_leaves_a_quarter_of_the_hour_to_the_other_jobs(monkeypatch, tmp_path):
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(command, "RESULTS", tmp_path / "none")
    suite = command.Suite()
    jobs = suite.of_release(cores=2)
    core = [job for job in jobs if job.is_core]
    assert {job.name for job in core} >= table._CORE_FILES
    assert suite.estimate_s(core, cores=2) <= 45 * 60
    assert suite.estimate_s(jobs, cores=2) <= 60 * 60
    for area in rotation._AREAS:
        assert [*ROOT.glob(f"{area}*")], area
        assert any(rotation.is_affected(job, [area]) for job in suite.jobs), area


def test_a_skipped_test_makes_its_job_count_as_not_run(suite):
    Path("test_a.py").write_text("import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip()")
    suite.jobs = [PYTEST]
    assert suite.run("all")[:2] == (0, "0 passed, 0 failed, 1 not run")


def test_ends_a_job_that_hangs(suite, monkeypatch):
    monkeypatch.setattr(runner, "HANG_S", 0.2)
    suite.jobs = [job("hangs", "echo $$ >../pid; exec sleep 600")]
    assert suite.run("all")[:2] == (1, "0 passed, 1 failed, 0 not run")
    with pytest.raises(ProcessLookupError):
        os.kill(int(Path("../pid").read_text()), 0)


def test_names_a_damaged_result_and_an_unknown_job(suite):
    assert suite.run("all", "sim")[:2] == (
        2,
        "Error: No job matches 'sim'. ./test.sh all --list shows them.",
    )
    command.RESULTS.write_text("# head\n<<<<<<< HEAD\n")
    assert suite.run("all")[1] == f"Error: {command.RESULTS}:2 is no result. Delete that line."


@pytest.mark.parametrize(
    ("running", "waiting", "started"),
    [
        pytest.param("", "AW", "A", id="the first in line"),
        pytest.param("A", "WC", None, id="nothing beside a job that runs alone"),
        pytest.param("W", "AW", None, id="no job overtakes one that runs alone"),
        pytest.param("WW", "W", "W", id="three waiting jobs"),
        pytest.param("CC", "CAW", "W", id="a waiting job beside two computing ones"),
        pytest.param("C", "C", "C", id="a computing job for each core"),
        pytest.param("WCC", "W", None, id="one more job than cores"),
    ],
)
def test_shares_two_cores(running, waiting, started):
    jobs = {load.name[0]: job(load.name[0], load=load) for load in Load}
    chosen = next_job([jobs[c] for c in waiting], [jobs[c] for c in running], cores=2)
    assert chosen == jobs.get(started)
