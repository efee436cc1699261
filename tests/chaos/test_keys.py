"""Worker processes serve a topic with keys in order, while leaders and workers are killed."""

import asyncio
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from ledgermq import Admin, Producer
from tests.support import wait_until
from tests.support.cluster import ROOT, Cluster

pytestmark = pytest.mark.chaos

KEYS, STEPS = int(os.environ.get("LEDGERMQ_KEYS", "2000")), 4
# Each line is one write to a file that all workers append to, so the file has the true order.
WORKER = """
import asyncio, os, sys
from ledgermq import SimpleConsumer

journal = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)

async def handle(message):
    if message.key == "stuck":
        await asyncio.Event().wait()
    line = f"{os.getpid()} {message.key} {message.body.decode()}"
    os.write(journal, f"begin {line}\\n".encode())
    await asyncio.sleep(0.01)
    os.write(journal, f"end {line}\\n".encode())

options = dict(start="earliest", ordered=True, lease=12, drain_timeout=0.5)
asyncio.run(SimpleConsumer("ledger", "Accounts", **options).serve(handle))
"""


@contextmanager
def worker(cluster: Cluster, journal: Path) -> Iterator[subprocess.Popen[bytes]]:
    variables = os.environ | {"NAMESRV_ADDR": cluster.name_server}
    command = [sys.executable, "-c", WORKER, str(journal)]
    with subprocess.Popen(command, cwd=ROOT, env=variables) as process:
        try:
            yield process
        finally:
            process.kill()


async def fill(where: str) -> None:
    async with Admin(where) as admin, Producer("bank", where) as producer:
        await admin.create_topic("Accounts", queues=4)
        keys = ["stuck", *map(str, range(KEYS))]
        for step in range(STEPS):
            for at in range(0, len(keys), 500):
                sends = (producer.send("Accounts", str(step), key=k) for k in keys[at : at + 500])
                await asyncio.gather(*sends)


def check(journal: Path, killed: int) -> None:
    """Check that each key is complete and in order, and had one handler at a time."""
    holders, done = dict[str, int](), defaultdict[str, int](int)
    for event, pid, key, step in map(str.split, journal.read_text().splitlines()):
        if event == "end":
            del holders[key]
            done[key] = int(step) + 1
            continue
        assert holders.get(key, killed) == killed, f"key {key} has two holders"
        assert done[key] - 1 <= int(step) <= done[key], f"key {key}: {step} after {done[key] - 1}"
        holders[key] = int(pid)
    assert list(done.values()) == [STEPS] * KEYS


def test_keys_stay_in_order_while_a_leader_and_a_worker_are_killed(tmp_path: Path) -> None:
    journal = tmp_path / "journal"
    journal.touch()

    def wait_for(share: float) -> None:
        def is_reached() -> bool:
            text, count = journal.read_text(), share * KEYS * STEPS
            return text.count("end") >= count and len({*re.findall(r"end \d+(.*)", text)}) >= count

        wait_until(is_reached, 120, f"{share:.0%} of the messages")

    with Cluster(tmp_path) as cluster, ExitStack() as stack:
        asyncio.run(fill(cluster.name_server))
        victim, *others = (stack.enter_context(worker(cluster, journal)) for _ in range(3))
        wait_for(0.2)
        cluster.kill9(wait_until(cluster.leader, 10, "a leader"))
        wait_for(0.5)
        victim.kill()
        wait_for(1)
        for process in others:
            process.terminate()
        assert [process.wait(30) for process in others] == [0, 0]
    check(journal, victim.pid)
