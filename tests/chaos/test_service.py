"""`ledgermq chaos` with workers and a check: the ends of a run, and `--shrink`."""

import json
from pathlib import Path

import pytest

from .shop import make_shop, report, run

pytestmark = pytest.mark.chaos

ORDERS = "python examples/orders.py"
SERVICE = f"--worker '{ORDERS} worker' --check '{ORDERS} check' -- {ORDERS} load"
# Without gRPC clients this fault has no victim.
CALM = "ledgermq chaos --only 'kill the proxy'"
ENDLESS = """
import itertools, time
from ledgermq import sync

with sync.Producer("shop") as producer:
    for number in itertools.count():
        producer.send("Orders", f"order {number}")
        time.sleep(0.05)
"""
WORKER = """
import sys, time
from ledgermq import sync

consumer = sync.Consumer("stock", "Orders", start="earliest", drain_timeout=0)
consumer.serve(lambda message: time.sleep(float(sys.argv[1])))
"""


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    (tmp_path / "endless.py").write_text(ENDLESS)
    (tmp_path / "worker.py").write_text(WORKER)
    return make_shop(tmp_path)


def test_a_service_that_never_exits_gets_the_verdict_of_its_check(shop: Path) -> None:
    options = "--only 'SIGTERM of a worker' --faults 2 --time-limit 20 --check 'echo wrong; exit 7'"
    workers = "--worker 'python worker.py 0' " * 2
    done = run(shop, f"ledgermq chaos {options} {workers} -- python endless.py")
    assert done.returncode == 7, done.stderr
    found = report(shop)
    assert found["violations"] == ["the check ended with exit code 7"]
    assert sorted(fault["victims"] for fault in found["faults"]) == [["worker 1"], ["worker 2"]]
    assert found["program"]["failure"]["output"] == ["wrong"]
    assert found["program"]["audit"]["consumer_groups"]["stock"]["left"] == 0


def test_the_check_does_not_run_before_the_backlog_is_consumed(shop: Path) -> None:
    options = "--time-limit 5 --worker 'python worker.py 600' --check true"
    done = run(shop, f"{CALM} {options} -- python endless.py")
    assert done.returncode == 1, done.stderr
    [violation] = report(shop)["violations"]
    assert violation.startswith("the consumer group stock still had a backlog of")
    assert report(shop)["program"]["commands"]["check"]["exits"] == []


def test_a_worker_that_cannot_start_ends_the_run(shop: Path) -> None:
    done = run(shop, "ledgermq chaos --worker 'python none.py' --check true -- sleep 600")
    assert done.returncode == 1, done.stderr
    assert "FAILED: worker 1 ended with exit code 2 before the first fault" in done.stderr
    assert "NAMESRV_ADDR" not in done.stderr
    assert "none.py" in report(shop)["program"]["failure"]["output"][0]


def test_the_setup_runs_first_and_its_failure_ends_the_run(shop: Path) -> None:
    setup = "--setup 'test -n \"$NAMESRV_ADDR\" && echo no database; exit 3'"
    done = run(shop, f"ledgermq chaos {setup} --worker 'touch started' -- touch started")
    assert done.returncode == 1, done.stderr
    assert report(shop)["violations"] == ["the setup ended with exit code 3"]
    assert report(shop)["program"]["failure"]["output"] == ["no database"]
    assert not (shop / "started").exists()


def test_a_check_has_the_time_limit(shop: Path) -> None:
    done = run(shop, f"{CALM} --time-limit 3 --check 'sleep 600' -- true")
    assert done.returncode == 1, done.stderr
    assert "FAILED: the check did not end within 3 s" in done.stderr


def test_a_service_whose_traffic_no_fault_hit_is_not_tested(shop: Path) -> None:
    done = run(shop, f"env ORDERS=3 {CALM} {SERVICE}")
    assert done.returncode == 1, done.stderr
    assert " 0 wrong" in done.stdout
    assert "NOT TESTED: no fault hit the program's traffic" in done.stderr
    assert (report(shop)["program"]["verdict"], report(shop)["violations"]) == ("not tested", [])


def test_shrink_names_the_fault_that_finds_the_bug(shop: Path) -> None:
    options = "--shrink --only 'kill a worker' --only rebalance --faults 2"
    done = run(shop, f"env BUG=acknowledges-first ORDERS=60 ledgermq chaos {options} {SERVICE}")
    assert done.returncode == 1, done.stderr
    assert [fault["kind"] for fault in report(shop)["faults"]] == ["kill a worker", "rebalance"]
    shrunk = report(shop)["program"]["shrunk"]
    assert shrunk.startswith("Smallest set of faults that still fails: kill a worker. Again: ")
    assert "--only 'kill a worker' --faults 1 --worker" in shrunk
    [smallest] = json.loads((shop / "chaos-report" / "shrunk" / "report.json").read_text())["runs"]
    assert [fault["kind"] for fault in smallest["faults"]] == ["kill a worker"]
