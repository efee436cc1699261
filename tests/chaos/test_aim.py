"""One aimed fault exposes the bug of a service that does one thing at a time."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.toxiproxy import toxiproxy

from .shop import make_shop, report, run

pytestmark = pytest.mark.chaos

# It is nearly always in a local transaction, and its handler nearly always idle.
TILL = """
import os, sys, threading, time
from contextlib import suppress
from pathlib import Path
from ledgermq import ClientError, sync

BUG = os.environ["BUG"]
paid, shipped = (Path(os.environ["LEDGERMQ_CHAOS_FOLDER"], name) for name in ("paid", "shipped"))

def is_paid(message):
    if not (paid / message.body.decode()).exists():
        (paid.parent / f"denied-{message.body.decode()}").touch()
    return BUG == "always-commits" or (paid / message.body.decode()).exists()

def setup():
    paid.mkdir()
    shipped.mkdir()
    with sync.Admin() as admin:
        admin.create_topic("Payments", queues=2)

def load():
    with sync.TransactionProducer("till", check=is_paid) as till:
        for number in range(40):
            with suppress(ClientError), till.begin("Payments", str(number)):
                time.sleep(0.3)
                (paid / str(number)).touch()

def ship(consumer, message):
    if BUG == "acknowledges-first":
        consumer.ack(message)
    time.sleep(0.05)
    (shipped / message.body.decode()).touch()
    consumer.ack(message)

def worker():
    with sync.SimpleConsumer("ship", "Payments", start="earliest") as consumer:
        while True:
            with suppress(ClientError):
                for message in consumer.receive(invisible=5):
                    ship(consumer, message)

def load_and_worker():
    threading.Thread(target=worker, daemon=True).start()
    load()
    time.sleep(1)

def answer():
    with sync.TransactionProducer("till", check=is_paid):
        idle()

def idle():
    time.sleep(600)

def check():
    sent, done = set(os.listdir(paid)), set(os.listdir(shipped))
    print(f"lost: {len(sent - done)}, unpaid: {len(done - sent)}")
    print("overruled:", sum((paid.parent / f"denied-{name}").exists() for name in done))
    sys.exit(sent != done)

globals()[sys.argv[1]]()
"""

# The handler looks first and records later, with only 5 ms between the two.
BILLING = """
import os, sys, time
from pathlib import Path
from ledgermq import sync

charges = Path(os.environ["LEDGERMQ_CHAOS_FOLDER"], "charges")

def charge(message):
    if message.body.decode() not in charges.read_text().split():
        time.sleep(0.005)
        with charges.open("a") as file:
            file.write(message.body.decode() + " ")

def setup():
    charges.touch()
    with sync.Admin() as admin:
        admin.create_topic("Orders")

def worker():
    sync.SimpleConsumer("billing", "Orders", start="earliest", lease=5).serve(charge)

def load():
    with sync.Producer("shop", timeout=30) as producer:
        for number in range(120):
            producer.send("Orders", str(number))
            time.sleep(0.05)

def check():
    numbers = charges.read_text().split()
    print(len(numbers) - len(set(numbers)), "charged twice")
    sys.exit(len(numbers) != len(set(numbers)))

globals()[sys.argv[1]]()
"""


def run_billing(folder: Path, options: str) -> dict[str, Any]:
    shop = make_shop(folder)
    (shop / "bill.py").write_text(BILLING)
    roles = " ".join(f"--{role} 'python bill.py {role}'" for role in ("setup", "worker", "check"))
    run(shop, f"ledgermq chaos --seed 1 {options} {roles} -- python bill.py load")
    return report(shop)


def test_deliver_again_overlaps_two_calls(tmp_path: Path) -> None:
    """The fault stores up to three new messages twice, and freezes the workers for up to 0.4 s.

    It does so only in unordered topics.
    """
    found = run_billing(tmp_path, "--only 'deliver again'")["program"]
    assert found["failure"]["likely_bugs"] == ["the handler is not idempotent"]


def test_a_short_full_run_kills_the_leader(tmp_path: Path) -> None:
    """With every seed, one of the first three faults kills the leader."""
    assert "kill the leader" in [fault["kind"] for fault in run_billing(tmp_path, "")["faults"]]


def run_till(folder: Path, bug: str, options: str) -> dict[str, Any]:
    shop = make_shop(folder)
    (shop / "till.py").write_text(TILL)
    roles = " ".join(f"--{role} 'python till.py {role}'" for role in ("setup", "worker", "check"))
    command = f"ledgermq chaos --faults 1 {options} {roles} -- python till.py load"
    done = run(shop, f"env BUG={bug} {command}")
    assert done.returncode == bool(bug), done.stdout + done.stderr
    found: dict[str, Any] = report(shop)["program"]
    return found


@pytest.mark.parametrize("has_toxiproxy", [False, True])
def test_a_check_that_always_commits_fails(tmp_path: Path, has_toxiproxy: bool) -> None:
    """Without toxiproxy, `lose responses` pauses both followers, so that sends commit too late.

    Only a check's rollback counts as the situation, because a commit may be right or wrong.
    """
    option = f"--toxiproxy {toxiproxy()}" if has_toxiproxy else ""
    found = run_till(tmp_path, "always-commits", f"--only 'lose responses' {option}")
    assert found["failure"]["likely_bugs"] == ["the transaction check always commits"]


def test_a_check_that_rolls_back_is_tested(tmp_path: Path) -> None:
    found = run_till(tmp_path, "", "--only 'lose responses'")
    states = [each["state"] for each in found["situations"]]
    assert (states[1], states[4]) == ("not tested", "tested")


def test_a_slow_commit_overrules_its_check(tmp_path: Path) -> None:
    others = " --worker 'python till.py answer'" * 3
    found = run_till(tmp_path, "", "--only 'slow commit'" + others)
    assert int(found["commands"]["check"]["printed"][-1]["text"].removeprefix("overruled:")) > 0


def test_the_kill_follows_an_early_ack(tmp_path: Path) -> None:
    """`kill a worker` also stops the other workers for about 3 s."""
    found = run_till(tmp_path, "acknowledges-first", "--only 'kill a worker'")
    assert found["failure"]["likely_bugs"] == ["the handler acknowledges before its work"]
    assert found["situations"][1]["state"] == "tested"


def test_an_ack_of_the_load_is_no_message_in_the_hand_of_a_worker(tmp_path: Path) -> None:
    shop = make_shop(tmp_path)
    (shop / "till.py").write_text(TILL)
    roles = "--setup 'python till.py setup' --worker 'python till.py idle'"
    command = f"ledgermq chaos --faults 1 --only 'kill a worker' {roles}"
    run(shop, f"env BUG=acknowledges-first {command} -- python till.py load_and_worker")
    assert report(shop)["program"]["situations"][1]["state"] == "cannot know"
