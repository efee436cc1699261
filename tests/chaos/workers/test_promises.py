"""What docs/python.md promises about handlers, against every kind of worker.

A function is a row of the table, and runs for all kinds at once. Wherever it asks for the kind, the
page's table of consumers names the difference.
"""

import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import accumulate
from pathlib import Path

import pytest

from ledgermq.testing import SyncCluster
from tests.chaos.workers.cell import BATCH_KINDS, KINDS, WAIT_S, Cell, Kind

pytestmark = pytest.mark.chaos

LEASE_S = 3
Row = Callable[[Cell], None]


def run_row(row: Row, brokers: SyncCluster, folder: Path, kinds: list[Kind] = KINDS) -> None:
    def run_cell(kind: Kind) -> None:
        with closing(Cell(kind, folder / str(kind), brokers.nameserver)) as cell:
            try:
                row(cell)
            except Exception as e:
                e.add_note(f"The steps and the log of {kind} are in {cell.folder}")
                raise

    with ThreadPoolExecutor(len(kinds)) as pool:
        cells = [pool.submit(run_cell, kind) for kind in kinds]
    if errors := [error for cell in cells if (error := cell.exception())]:
        raise BaseExceptionGroup("broken promises", errors)


def mqadmin(cell: Cell, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = str(Path(sys.executable).with_name("mqadmin")), *arguments, "-g", cell.name
    return subprocess.run(
        [*command, "-n", cell.nameserver], capture_output=True, text=True, check=False, timeout=60
    )


def concurrency(cell: Cell) -> None:
    cell.send("abcde", "hang", "work")
    cell.start(concurrency=3)
    cell.wait(lambda: sum(not s.number for s in cell.steps("begin")) == 3, "three handlers")
    cell.end_hangs()
    cell.finish()
    assert max(accumulate(1 if s.name == "begin" else -1 for s in cell.steps())) == 3


def failure(cell: Cell) -> None:
    for key, action in zip("abcd", ["fail", "reject", "retry", "fail once"], strict=True):
        cell.send(key, action, "work")
    cell.start(max_retries=2, retry_delay=0.5)
    cell.wait(lambda: len(cell.dead_letters()) == 2, "the dead letters")
    cell.finish(dead=2)
    assert cell.dead_letters() == [
        ("a", 3, "ValueError: no such account"),
        ("b", 1, "Reject: no order"),
    ]
    first, second, third = (step.time_s for step in cell.steps("abort", "a"))
    assert second - first > 0.49
    assert third - second > 0.99
    first, second = (step.time_s for step in cell.steps("begin", "c") if not step.number)
    assert second - first > 1.99


def more_retries_than_the_default(cell: Cell) -> None:
    cell.send("a", "fail")
    cell.start(max_retries=18, retry_delay=0)
    assert cell.wait(cell.dead_letters, "a dead letter") == [
        ("a", 19, "ValueError: no such account")
    ]
    assert [step.failures for step in cell.steps("begin")] == list(range(19))


def kill(cell: Cell) -> None:
    cell.send("abc", "hang", "work")
    worker = cell.start(lease=LEASE_S, max_retries=0)
    cell.wait_for("begin", times=3)
    worker.kill()
    worker.wait()
    cell.end_hangs()
    cell.start(max_retries=0)
    cell.finish(may_repeat=True)


def crash(cell: Cell) -> None:
    def supervise() -> bool:
        if not cell.workers or cell.workers[-1].poll() is not None:
            cell.start(lease=LEASE_S, max_retries=0)
        if cell.kind.pops:
            return bool(cell.dead_letters()) and len(cell.steps("end")) >= 6
        return any(one.kind == "crash_loop" for one in cell.admin.health(cell.name).findings)

    cell.send("abc", "slow")
    cell.send("x", "crash")
    cell.send("def", "slow")
    cell.admin.create_group(cell.name)
    cell.wait(supervise, "the end of the crash loop, or its report", 2 * WAIT_S)
    if cell.kind.pops:
        [(key, _, error)] = cell.dead_letters()
        assert (key, len(cell.steps("begin", "x"))) == ("x", 4)
        assert "crashed" in error
        assert {step.failures for step in cell.steps("end")} == {0}
    else:
        assert cell.dead_letters() == []


def hang(cell: Cell) -> None:
    cell.send("a", "hang", "work")
    cell.start(lease=LEASE_S)
    cell.wait(lambda: "is not done after 2 s" in cell.log(), "the warning")
    cell.send("bcde", "work")
    cell.wait_for("end", "e")
    cell.wait(lambda: cell.admin.health(cell.name).state == "stuck", "the report")
    cell.wait(lambda: "book_in_" in mqadmin(cell, "doctor").stdout, "the stack")
    cell.end_hangs()
    cell.finish()


def long_task(cell: Cell) -> None:
    cell.send("a", "hang")
    cell.start(lease=LEASE_S, handler_timeout=600)
    cell.wait_for("begin")
    cell.stays(lambda: cell.admin.health(cell.name).state != "stuck", 10)
    cell.end_hangs()
    cell.finish()


def timeout(cell: Cell) -> None:
    cell.send("a", "hang")
    cell.start(lease=LEASE_S, handler_timeout=1, retry_delay=0)
    cell.wait_for("begin")
    keeps = cell.kind.is_ordered and cell.kind.is_blocking
    if keeps:
        cell.stays(lambda: len(cell.steps()) == 1, 2 * LEASE_S)
    else:
        assert cell.wait_for("end")[0].failures == 1
        assert bool(cell.steps("abort")) is not cell.kind.is_blocking
    cell.end_hangs()
    cell.finish(may_repeat=cell.kind.is_blocking and not keeps)


def blocked_loop(cell: Cell, action: str = "block") -> None:
    cell.send("abcdefghijkl", action, "work")  # twice the lease in all
    cell.start(lease=LEASE_S, drain_timeout=30)
    cell.wait_for("begin")
    cell.join(lease=LEASE_S, drain_timeout=30)
    cell.finish()


def blocked_loop_after_an_await(cell: Cell) -> None:
    blocked_loop(cell, "wait and block")


def sigterm(cell: Cell, number: int = signal.SIGTERM) -> None:
    cell.send("a", "hang")
    worker = cell.start(drain_timeout=WAIT_S)
    cell.wait_for("begin")
    cell.signal(worker, number)
    cell.send("ab", "work")
    cell.end_hangs()
    assert worker.wait(WAIT_S) == 0
    assert [step.name for step in cell.steps()] == ["begin", "end"]
    cell.start()
    cell.finish()


def ctrl_c(cell: Cell) -> None:
    sigterm(cell, signal.SIGINT)


def ctrl_c_in_run(cell: Cell) -> None:
    with cell.load():
        worker = cell.start(method="run")
        cell.wait_for("end", times=5)
        worker.send_signal(signal.SIGINT)
        assert worker.wait(WAIT_S) == -signal.SIGINT
    cell.send("a", "work")
    cell.start()
    cell.finish()
    assert cell.steps("abort") == []


def handler_outlasts_the_shutdown(cell: Cell) -> None:
    cell.send("a", "hang")
    old = cell.start(lease=LEASE_S, drain_timeout=0.5)
    cell.wait_for("begin")
    cell.signal(old)
    cell.join()
    keeps = cell.kind.is_ordered and cell.kind.is_blocking
    if keeps:
        cell.stays(lambda: len(cell.steps()) == 1, 2 * LEASE_S)
    else:
        assert cell.wait_for("begin", times=2)[1].failures == 0
    cell.send("a", "work", "work")
    cell.end_hangs()
    assert old.wait(WAIT_S) == 0
    cell.finish(may_repeat=cell.kind.is_blocking and not keeps)


def second_signal(cell: Cell) -> None:
    cell.send("a", "hang")
    worker = cell.start(lease=LEASE_S, drain_timeout=WAIT_S)
    cell.wait_for("begin")
    cell.signal(worker)
    worker.terminate()
    assert worker.wait(WAIT_S) == 128 + signal.SIGTERM
    cell.end_hangs()
    cell.start()
    cell.finish()


def rolling_deploy(cell: Cell) -> None:
    with cell.load():
        cell.start()
        cell.wait_for("end")
        for old in range(4):
            cell.join()
            cell.stop(cell.workers[old])
    cell.finish()


ROWS = [
    *(concurrency, failure, more_retries_than_the_default, kill, crash, hang, long_task, timeout),
    *(blocked_loop, blocked_loop_after_an_await, sigterm, ctrl_c, ctrl_c_in_run),
    *(handler_outlasts_the_shutdown, second_signal, rolling_deploy),
]


@pytest.mark.parametrize("row", ROWS)
def test_promise(row: Row, brokers: SyncCluster, tmp_path: Path) -> None:
    run_row(row, brokers, tmp_path)


def concurrency_of_batches(cell: Cell) -> None:
    cell.send("abcdefghijkl", "hang")
    cell.start(concurrency=2)
    cell.wait_for("begin", times=2)
    cell.wait(lambda: "book_in_" in mqadmin(cell, "doctor").stdout, "the stack")
    assert 2 < len(cell.steps()) <= 2 * 4
    cell.end_hangs()
    cell.finish()


def failure_in_a_batch(cell: Cell) -> None:
    for key, action in zip("abcd", ["fail", "reject", "retry", "fail once"], strict=True):
        cell.send(key, "work", action, "work", "work")
    cell.start(max_retries=2, retry_delay=0.5)
    cell.wait(lambda: len(cell.dead_letters()) == 2, "the dead letters")
    cell.finish(dead=2)
    assert cell.dead_letters() == [
        ("a", 3, "ValueError: no such account"),
        ("b", 1, "Reject: no order"),
    ]
    assert {step.failures for step in cell.steps() if step.number != 1} == {0}


def crash_in_a_batch(cell: Cell) -> None:
    def supervise() -> bool:
        if not cell.workers or cell.workers[-1].poll() is not None:
            cell.start(lease=LEASE_S, max_retries=0, max_size=20)
        return bool(cell.dead_letters())

    if not cell.kind.pops:
        crash(cell)
        return
    cell.send("a", "work", "work")
    cell.send("x", *["work"] * 10, "crash", "work")
    cell.admin.create_group(cell.name)
    cell.wait(supervise, "the end of the crash loop", 2 * WAIT_S)
    cell.send("x", "work")  # a worker handles SIGTERM only once it runs
    cell.finish(dead=1, may_repeat=True)
    assert len(cell.workers) <= 7
    assert {step.failures for step in cell.steps("end")} == {0}


BATCH_ROWS = [
    *(concurrency_of_batches, failure_in_a_batch, more_retries_than_the_default, kill),
    *(crash_in_a_batch, long_task, timeout, blocked_loop_after_an_await, sigterm, ctrl_c_in_run),
    *(handler_outlasts_the_shutdown, second_signal, rolling_deploy),
]


@pytest.mark.parametrize("row", BATCH_ROWS)
def test_promise_for_batches(row: Row, brokers: SyncCluster, tmp_path: Path) -> None:
    run_row(row, brokers, tmp_path, BATCH_KINDS)


@pytest.mark.parametrize("kinds", [KINDS, BATCH_KINDS], ids=["messages", "batches"])
def test_killed_leader(kinds: list[Kind], brokers: SyncCluster, tmp_path: Path) -> None:
    def row(cell: Cell) -> None:
        cell.send("a", "hang", "work")
        with cell.load():
            worker = cell.start(lease=15)
            cell.wait_for("begin", "a")
            all_work.wait(WAIT_S)
            cell.wait_for("end", times=cell.sent.total() + 10)
        cell.end_hangs()
        assert worker.poll() is None
        cell.finish(may_repeat=True)
        assert [step.number for step in cell.steps("begin", "a")].count(0) == 1

    all_work = threading.Barrier(len(kinds), lambda: brokers.kill(brokers.leader()))
    try:
        run_row(row, brokers, tmp_path, kinds)
    finally:
        brokers.restart()


def change(before: Kind, cell: Cell) -> None:
    """A rolling deploy under load, with a waiting retry and a dead letter of the old worker."""

    def set_attribute(text: str) -> None:
        done = mqadmin(cell, "updateSubGroup", "-c", "RaftCluster", f"--attributes={text}")
        assert done.returncode == 0, done.stderr

    drops_keys = before.is_by_key and not (cell.kind.pops or cell.kind.is_ordered)
    with cell.load(0.2):
        old = cell.start(before, retry_delay=8)
        cell.send("a", "fail once")
        cell.send("b", "reject")
        cell.wait_for("abort", times=2)
        if cell.kind.is_by_key and not before.is_by_key:
            set_attribute("+order.by=key")
        if drops_keys:
            cell.stop(old)
            set_attribute("-order.by")
        cell.join()
        cell.stop(old)
    cell.wait_for("end", "a")
    letter, *_ = cell.admin.dead_letters(cell.name)
    dead = len(cell.dead_letters())
    cell.admin.redeliver(letter)
    cell.wait(lambda: len(cell.dead_letters()) > dead, "the redelivered letter")
    cell.sent["b"] = dead = len(cell.dead_letters())
    # In these cases only the queue's offset remains, and it cannot pass the waiting retry.
    repeats = drops_keys or (before.is_ordered and not before.pops)
    cell.finish(dead=dead, may_repeat=repeats, is_ordered=before.is_by_key)


@pytest.mark.parametrize("before", KINDS, ids=str)
def test_change_from(before: Kind, brokers: SyncCluster, tmp_path: Path) -> None:
    run_row(partial(change, before), brokers, tmp_path, [kind for kind in KINDS if kind != before])
