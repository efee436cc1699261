"""Workers are real processes here, without a cluster."""

import os
import subprocess
import sys
from collections.abc import Callable

import pytest

from ledgermq.local.chaos.running import children, workers
from ledgermq.local.chaos.running.workers import Worker
from ledgermq.tooling import processes
from ledgermq.tooling.report.record import CommandRecord
from ledgermq.tooling.waiting import wait_for

pytestmark = pytest.mark.chaos

# The shell dies of SIGTERM at once, while its child takes its time.
SLOW_CHILD = "sh -c 'trap \"sleep 0.3; echo drained; exit\" TERM; echo $$; sleep 600 & wait'; true"
ORPHANED = """
import os, time
from ledgermq.local.chaos.running.children import Child
child = Child(["sh", "-c", "sleep 600 & echo $!; wait"], os.environ, [])
time.sleep(600)
"""


def until(condition: Callable[[], object]) -> None:
    assert wait_for(lambda: condition() or None, 60)


def worker_of(command: str) -> Worker:
    return Worker(CommandRecord("worker 1", command), os.environ)


@pytest.mark.parametrize("gracefully", [False, True])
def test_a_fault_ends_the_process_group_and_starts_it_again(gracefully: bool) -> None:
    with worker_of(SLOW_CHILD) as worker:
        printed = worker.record.printed
        until(lambda: printed)
        with worker.stopped(gracefully=gracefully) as was_running:
            assert was_running
            assert processes.has_ended(int(printed[0].text))
            assert (printed[-1].text == "drained") == gracefully
            assert worker.supervise(may_exit=False) == ""
            printed.clear()
        until(lambda: printed)
        assert not processes.has_ended(int(printed[0].text))
    assert processes.has_ended(int(printed[0].text))
    assert (worker.record.exits, worker.warnings) == ([], set())


def test_a_worker_that_ignores_sigterm_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(children, "GRACE_S", 0.1)
    with worker_of("trap '' TERM; echo $$; sleep 600") as worker:
        until(lambda: worker.record.printed)
    assert processes.has_ended(int(worker.record.printed[0].text))
    assert worker.warnings == {"worker 1 still ran 10 s after a SIGTERM"}


def test_a_worker_is_restarted_a_few_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workers, "MAX_RESTARTS", 1)
    with worker_of("exit 3") as worker:
        failure = wait_for(lambda: worker.supervise(may_exit=True) or None, 60)
    assert failure
    assert failure.startswith("worker 1 ended with exit code 3, 2 times in a row")
    assert [end.code for end in worker.record.exits] == [3, 3]


def test_no_worker_survives_a_sigkill_of_chaos() -> None:
    with subprocess.Popen([sys.executable, "-c", ORPHANED], stdout=subprocess.PIPE) as chaos:
        assert chaos.stdout
        pid = int(chaos.stdout.readline())
        chaos.kill()
    assert processes.wait_ended([pid], 60)
