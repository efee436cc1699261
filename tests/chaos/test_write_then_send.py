"""invoices.py of docs/python.md announces every invoice, and an early return loses some."""

import re
from pathlib import Path

import pytest

from tests.support.cluster import ROOT
from tests.unit.docs.blocks import blocks_of

from .shop import make_shop, report, run

pytestmark = pytest.mark.chaos

SEND = '    producer.send("Invoices"'
# Four calls at a time are slower than the load, so the outage always finds some before their send.
SLOW_WORK = "    time.sleep(random.uniform(0.1, 0.3))\n"
EARLY_RETURN = "    if not is_new:\n        return\n"
SCENARIO = """
import json
import sqlite3
import sys
import time
from contextlib import closing

from ledgermq import sync, testing

ORDERS = set(range(200))

if sys.argv[1] == "setup":
    with sync.Admin() as admin:
        admin.create_topic("Orders")
        admin.create_topic("Invoices")
elif sys.argv[1] == "load":
    with sync.Producer("shop", serializer=json.dumps, timeout=60) as producer:
        for number in ORDERS:
            producer.send("Orders", {"order": number, "amount": 20}, tag="placed")
            time.sleep(0.03)
else:
    with closing(sqlite3.connect("invoices.db")) as db:
        written = {number for (number,) in db.execute("SELECT id FROM invoices")}
    sent = set()
    reader = sync.SimpleConsumer("check", "Invoices", deserializer=json.loads)
    testing.drain(reader, lambda message: sent.add(message.value["order"]))
    print(f"{len(written)} invoices written, {len(written - sent)} lost")
    sys.exit(not written == sent == ORDERS)
"""


@pytest.mark.parametrize("returns_early", [False, True], ids=["as in the guide", "early return"])
def test_only_an_early_return_loses_sends(tmp_path: Path, returns_early: bool) -> None:
    shop = make_shop(tmp_path)
    [worker] = [b.text for b in blocks_of(ROOT / "docs/python.md") if SEND in b.text]
    worker = worker.replace(SEND, EARLY_RETURN * returns_early + SLOW_WORK + SEND)
    worker = worker.replace("concurrency=1", "concurrency=4")
    (shop / "invoices.py").write_text(f"import random, time\n{worker}")
    (shop / "scenario.py").write_text(SCENARIO)
    done = run(
        shop,
        "ledgermq chaos --only 'long outage' --faults 1 --setup 'python scenario.py setup'"
        " --worker 'python invoices.py' --check 'python scenario.py check'"
        " -- python scenario.py load",
    )
    printed = done.stdout + done.stderr
    print(printed)
    [lost] = re.findall(r"check: 200 invoices written, (\d+) lost", printed)
    assert (int(lost) > 0, done.returncode) == (returns_early, int(returns_early))
    assert report(shop)["violations"] == ["the check ended with exit code 1"] * returns_early
    # The guide's worker has met the same situation.
    assert returns_early or "known invoice, sent" in printed
