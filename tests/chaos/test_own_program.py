"""`ledgermq chaos` with a user's program."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ledgermq import sync, testing
from ledgermq.local.chaos.auditing.audit import read_audit
from ledgermq.local.chaos.auditing.watch import Watch
from ledgermq.local.chaos.plan import DRILL
from tests.support.cluster import ROOT
from tests.support.toxiproxy import toxiproxy

from .shop import audit, environment, make_shop, report, run

pytestmark = pytest.mark.chaos

PAGE = ROOT / "docs" / "chaos.md"
ORDERS = """
import time

from ledgermq import ClientError, sync

with sync.Producer("orders") as producer:
    for number in range(300):
        sent = False
        while not sent:
            try:
                producer.send("Orders", f"order {number}")
                sent = True
            except ClientError as e:
                print(f"order {number} again: {e}")
        time.sleep(0.01)
print("all orders sent")
"""
UNTIL_AN_OUTAGE = """
import time
from contextlib import suppress

from ledgermq import ClientError, sync

with sync.Producer("orders") as producer:
    troubles = []
    # The report needs some messages to tell a long gap from a usual one.
    while len(set(troubles)) < 2 or len(troubles) < 20:
        with suppress(ClientError):
            producer.send("Orders", f"order {len(troubles)}")
            troubles.append(producer.stats.retries + producer.stats.failed)
        time.sleep(0.01)
print("all orders sent")
"""
# It repeats a send as a new message, leaves a transaction open, and its handler fails.
CARELESS = """
import threading
import time

from ledgermq import Retry, sync

def fail(message):
    raise Retry(delay=3600)

with sync.Admin() as admin, sync.Producer("shop") as producer:
    admin.create_topic("Orders", queues=2)
    for body in ("order 1", "order 1", "order 2"):
        producer.send("Orders", body)
    producer.send("Orders", "tomorrow", delay=3600)
    with sync.TransactionProducer("till", check=lambda message: None) as till:
        with till.begin("Orders", "committed"):
            pass
        try:
            with till.begin("Orders", "open"):
                raise KeyError
        except KeyError:
            pass
    admin.create_topic("Mail", queues=1)
    admin.create_topic("Jobs", queues=1)
    producer.send("Mail", "poison")
    producer.send("Jobs", "later")
    for group, topic, retries in (("mail", "Mail", 0), ("jobs", "Jobs", 1)):
        with sync.Consumer(group, topic, start="earliest", max_retries=retries) as consumer:
            threading.Thread(target=consumer.run, args=(fail,), daemon=True).start()
            while not consumer.stats.retried + consumer.stats.dead_lettered:
                time.sleep(0.05)
    with sync.SimpleConsumer("pops", "Orders", start="earliest") as consumer:
        popped = []
        while len(popped) < 4:
            popped += consumer.receive(invisible=600)
        consumer.ack(popped[0])
"""
HALFWAY = """
from ledgermq import sync

with sync.Admin() as admin, sync.Producer("shop") as producer:
    admin.create_topic("Orders", queues=1)
    for number in range(20):
        producer.send("Orders", f"order {number}")
with sync.Consumer("stock", "Orders", start="earliest") as consumer:
    for message in consumer:
        if message.body == b"order 9":
            break
"""
# Without gRPC clients this fault has no victim, so the audit's figures are exact.
CALM = "ledgermq chaos --only 'kill the proxy'"


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    (tmp_path / "orders.py").write_text(ORDERS)
    return make_shop(tmp_path)


def test_without_a_program_it_runs_three_faults(shop: Path) -> None:
    done = run(shop, f"ledgermq chaos --toxiproxy {toxiproxy()}")
    assert done.returncode == 0, done.stderr
    assert tuple(re.findall(r"\d/3 (.*) \(n\d\)\n.*pause .* ms\n", done.stderr)) == DRILL
    assert re.search(r"Verdict: passed\n.*report.html\n$", done.stderr)
    assert report(shop)["program"]["warnings"] == []


def test_a_warning_names_the_faults_that_a_run_lacked(shop: Path) -> None:
    done = run(shop, "ledgermq chaos --faults 1 --seed 1 -- python orders.py")
    [lacked] = re.findall(r"WARNING: the run lacked (.*)", done.stderr)
    [injected] = re.findall(r"1/1 (.*) \(", done.stderr)
    assert set(re.findall(r"'(.*?)'", lacked)) & {*DRILL, injected} == set(DRILL) - {injected}


def test_a_duplicate_shows_the_naive_handler(shop: Path) -> None:
    only = "--only 'deliver again' --only 'store twice' --faults 2 --expect consumed"
    done = run(shop, f"ledgermq chaos {only} -- python examples/payments.py naive --count 80")
    assert done.returncode == 1, done.stderr
    assert report(shop)["violations"] == ["the program ended with exit code 1"]
    topic, group = audit(shop)["topics"]["Payments"], audit(shop)["consumer_groups"]["billing"]
    assert topic["messages"] == 80 + topic["duplicates"]
    assert topic["by_store_twice"] + group["delivered_again"] > 0
    assert int(done.stdout.split()[-1]) > 800
    assert "chaos: consumer group billing: 0 left" in done.stderr


def test_a_fault_is_the_cause_of_the_longest_gap(shop: Path) -> None:
    (shop / "orders.py").write_text(UNTIL_AN_OUTAGE)
    done = run(shop, "ledgermq chaos --only 'kill all' -- python orders.py")
    assert done.returncode == 0, done.stderr
    assert "all orders sent" in done.stdout
    assert report(shop)["program"]["printed"][-1]["text"] == "all orders sent"
    assert audit(shop)["topics"]["Orders"]["longest_gap"]["faults"] == ["kill all"]


def test_a_program_that_stops_halfway_fails_only_with_expect(shop: Path) -> None:
    (shop / "halfway.py").write_text(HALFWAY)
    assert run(shop, f"{CALM} -- python halfway.py").returncode == 0
    done = run(shop, f"{CALM} --expect consumed --expect once -- python halfway.py")
    assert done.returncode == 1, done.stderr
    assert report(shop)["violations"] == [
        "--expect consumed: the consumer group stock left 10 messages"
    ]
    assert "WARNING: the fault 'kill the proxy' found no victim" in done.stderr


@pytest.mark.parametrize("has_toxiproxy", [False, True])
def test_the_repeat_of_a_stored_send_that_failed_is_once(shop: Path, has_toxiproxy: bool) -> None:
    option = f"--toxiproxy {toxiproxy()}" * has_toxiproxy
    only = "--only 'lose responses' --faults 1 --expect once"
    done = run(shop, f"ledgermq chaos {option} {only} -- python orders.py")
    assert done.returncode == 0, done.stderr
    assert " again: " in done.stdout
    topic = audit(shop)["topics"]["Orders"]
    assert topic["after_failed_send"] == 1, done.stderr
    assert topic["messages"] == 300 + topic["duplicates"]


def test_the_repeat_after_a_short_timeout_is_once(shop: Path) -> None:
    (shop / "orders.py").write_text(ORDERS.replace('{number}")\n', '{number}", timeout=0.3)\n'))
    only = "--only 'lose responses' --faults 1 --expect once"
    done = run(
        shop, f"env LEDGERMQ_TOXIPROXY_FOLDER=none ledgermq chaos {only} -- python orders.py"
    )
    assert done.returncode == 0, done.stderr
    assert audit(shop)["topics"]["Orders"]["after_failed_send"] > 1
    assert "Install it: " in done.stderr


def test_the_time_limit_fails_a_program_without_a_check(shop: Path) -> None:
    done = run(shop, f"{CALM} --time-limit 1 -- sleep 600")
    assert done.returncode == 1
    assert "FAILED: the program did not end within 1 s" in done.stderr


def test_the_audit_finds_what_offsets_do_not_show(shop: Path) -> None:
    (shop / "careless.py").write_text(CARELESS)
    done = run(shop, f"{CALM} --expect consumed --expect once -- python careless.py")
    assert report(shop)["violations"] == [
        "--expect consumed: the consumer group jobs left 1 message",
        "--expect consumed: the consumer group mail has 1 dead letter",
        "--expect consumed: the consumer group pops left 3 messages",
        "--expect once: the program sent 1 message twice to Orders",
    ], done.stdout
    found = audit(shop)
    assert (found["transactions_without_outcome"], found["delayed_not_due"]) == (1, 1)
    assert found["consumer_groups"]["jobs"]["retries"] == 1


def test_calls_on_loopback_bypass_an_http_proxy(shop: Path) -> None:
    options = f"--toxiproxy {toxiproxy()} -- printenv no_proxy"
    done = run(shop, f"env http_proxy=http://127.0.0.1:1 no_proxy=own ledgermq chaos {options}")
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("own,127.0.0.1")


def test_a_run_without_traffic_warns_and_meets_no_expectation(shop: Path) -> None:
    done = run(shop, "ledgermq chaos -- true")
    assert done.returncode == 0
    assert "WARNING: the program sent and received nothing" in done.stderr
    assert run(shop, "ledgermq chaos --expect once -- true").returncode == 1


def test_the_audit_says_when_it_stops_counting() -> None:
    with testing.cluster() as cluster, sync.Producer("shop", cluster.nameserver) as producer:
        for _ in range(30):
            producer.send("Orders", "the same")
        found = read_audit(cluster.nameserver, Watch(), limit=10)
    assert [(t.name, t.messages, t.sent_twice) for t in found.topics] == [("Orders", 30, 9)]
    assert found.incomplete == ["stopped counting duplicates and gaps after 10 messages"]


def test_the_page_lists_every_fault() -> None:
    table = PAGE.read_text().partition("## Faults")[2].partition("\n## ")[0]
    # In a process of its own: other tests add their faults to the catalogue.
    code = "from ledgermq.local.chaos.command import _POSSIBLE; print(*_POSSIBLE, sep='\\n')"
    possible = subprocess.check_output([sys.executable, "-c", code], text=True).splitlines()
    table = table.partition("\n- ")[0]
    assert set(re.findall(r"(?<= )`(\w[^`]+)`", table)) == set(possible)


def test_faults_of_links_and_exit_code(shop: Path) -> None:
    only = f'--toxiproxy {toxiproxy()} --only "leader cut off from its peers" --faults 1'
    done = run(shop, f"ledgermq chaos {only} sh -c 'python orders.py; exit 3'")
    assert done.returncode == 3, done.stderr
    found = report(shop)
    assert [fault["kind"] for fault in found["faults"]] == ["leader cut off from its peers"]
    assert found["violations"] == ["the program ended with exit code 3"]


def test_interrupt_ends_the_program_and_writes_the_report(shop: Path) -> None:
    # As from a terminal, the signal goes to all processes of the group.
    with subprocess.Popen(
        ["ledgermq", "chaos", "--only", "kill a follower", "--", "sleep", "600"],
        cwd=shop, env=environment(shop), stderr=subprocess.PIPE, process_group=0, text=True,
    ) as running:  # fmt: skip
        assert running.stderr
        assert any("1 kill a follower (" in line for line in running.stderr)
        os.killpg(running.pid, signal.SIGINT)
        assert running.wait(60) == 130
    assert report(shop)["program"]["exit_code"] == 130
