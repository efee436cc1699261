"""Which processes use a port."""

import os
from pathlib import Path

import pytest

from ledgermq.process.port_users import pids_from_lsof
from tests.unit.shell import sh

LSOF = """p71
f12
n127.0.0.1:52000->127.0.0.1:40911
p72
f9
n*:40911
"""


def test_uses_lsof_without_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sh.program(tmp_path / "lsof", f"cat <<'END'\n{LSOF}END")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert pids_from_lsof(40911) == [72]
