"""`ledgermq chaos` with a user's program and the command of docs/chaos.md."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support import go
from tests.support.cluster import ROOT

from .field import TOXIPROXY, VERSION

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


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """A user's folder with a program, and the commands `python` and `ledgermq`."""
    for name, words in {"python": "", "ledgermq": "-P -m ledgermq"}.items():
        script = tmp_path / "bin" / name
        script.parent.mkdir(exist_ok=True)
        script.write_text(f'#!/bin/sh\nexec "{sys.executable}" {words} "$@"\n')
        script.chmod(0o755)
    (tmp_path / "orders.py").write_text(ORDERS)
    return tmp_path


def environment(shop: Path) -> dict[str, str]:
    return os.environ | {"PATH": f"{shop / 'bin'}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}


def run(shop: Path, command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["/bin/sh", "-c", command], cwd=shop, env=environment(shop), capture_output=True,
        text=True, timeout=120, check=False,
    )  # fmt: skip


def report(shop: Path) -> dict[str, Any]:
    """The only run of the report."""
    assert (shop / "chaos-report" / "report.html").exists()
    found = json.loads((shop / "chaos-report" / "report.json").read_text())
    run: dict[str, Any] = found["runs"][0]
    return run


@pytest.mark.smoke
def test_command_of_the_page(shop: Path) -> None:
    [command] = re.findall(r"(?m)^ledgermq chaos .*", PAGE.read_text())
    done = run(shop, command)
    assert done.returncode == 0, done.stderr
    assert "all orders sent" in done.stdout
    found = report(shop)
    assert {fault["kind"] for fault in found["faults"]} == {"kill the leader"}
    assert found["program"]["printed"][-1]["text"] == "all orders sent"


def test_the_page_lists_every_fault() -> None:
    table = PAGE.read_text().partition("## Faults")[2].partition("\n## ")[0]
    # In a process of its own: other tests add their faults to the catalogue.
    code = "from ledgermq.local.chaos.command import _POSSIBLE; print(*_POSSIBLE, sep='\\n')"
    possible = subprocess.check_output([sys.executable, "-c", code], text=True).splitlines()
    assert set(re.findall(r"(?<= )`(\w[^`]+)`", table)) == set(possible)


def test_faults_of_links_and_exit_code(shop: Path) -> None:
    toxiproxy = go.install(TOXIPROXY, VERSION, "server")
    only = f'--toxiproxy {toxiproxy} --only "leader cut off from its peers" --faults 1'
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
