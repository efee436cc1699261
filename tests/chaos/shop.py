"""Runs `ledgermq chaos` in a user's folder, and reads its report."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support.cluster import ROOT


def make_shop(tmp_path: Path) -> Path:
    """A user's folder with the examples, and the commands `python` and `ledgermq`."""
    for name, words in {"python": "", "ledgermq": "-P -m ledgermq"}.items():
        script = tmp_path / "bin" / name
        script.parent.mkdir(exist_ok=True)
        script.write_text(f'#!/bin/sh\nexec "{sys.executable}" {words} "$@"\n')
        script.chmod(0o755)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    return tmp_path


def environment(shop: Path) -> dict[str, str]:
    return os.environ | {"PATH": f"{shop / 'bin'}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}


def run(shop: Path, command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["/bin/sh", "-c", f"exec {command}"], cwd=shop, env=environment(shop), capture_output=True,
        text=True, timeout=600, check=False,
    )  # fmt: skip


def report(shop: Path) -> dict[str, Any]:
    """The only run of the report."""
    assert (shop / "chaos-report" / "report.html").exists()
    found = json.loads((shop / "chaos-report" / "report.json").read_text())
    run: dict[str, Any] = found["runs"][0]
    return run


def audit(shop: Path) -> dict[str, Any]:
    """The audit of that run."""
    found: dict[str, Any] = report(shop)["program"]["audit"]
    return found
