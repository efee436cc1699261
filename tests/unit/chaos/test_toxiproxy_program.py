"""How `fast-try.sh chaos` gets toxiproxy-server; scripts stand for Go and conda."""

import sys
from pathlib import Path

import pytest

from ledgermq.local.chaos import toxiproxy_program
from ledgermq.local.chaos.toxiproxy_program import find_toxiproxy
from ledgermq.local.errors import TrialError

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="network faults need Linux")

GO = 'echo "$2" >"$GOBIN/server"'


@pytest.fixture
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only folder on the PATH."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("LEDGERMQ_TOXIPROXY_FOLDER", str(tmp_path / "built"))
    monkeypatch.setattr(toxiproxy_program, "_GO_FOLDER", str(tmp_path))
    return tmp_path


def script(path: Path, text: str) -> None:
    path.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{text}\n")
    path.chmod(0o755)


def test_go_builds_it_once(tools: Path) -> None:
    script(tools / "go", GO)
    told: list[str] = []
    found = find_toxiproxy(None, told.append, may_build=True)
    assert found.read_text().endswith("/cmd/server@v2.12.0\n")
    assert find_toxiproxy(None, told.append, may_build=True) == found
    assert len(told) == 1


@pytest.mark.parametrize("has_old_go", [False, True])
def test_conda_lends_go(tools: Path, has_old_go: bool) -> None:
    if has_old_go:
        script(tools / "go", "echo requires go 1.23 >&2; exit 1")
    script(tools / "packaged", GO)
    script(tools / "conda", f'mkdir -p "$4/bin" && cp "{tools}/packaged" "$4/bin/go"')
    found = find_toxiproxy(None, print, may_build=True)
    assert list(found.parent.iterdir()) == [found]


def test_one_line_says_what_is_missing(tools: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(TrialError, match=r"^[^\n]*or Go or conda to build it\.$"):
        find_toxiproxy(None, print, may_build=True)
    script(tools / "go", "echo downloading >&2; echo no network >&2; exit 1")
    with pytest.raises(TrialError, match=r"^[^\n]*failed: no network\.$"):
        find_toxiproxy(None, print, may_build=True)
    monkeypatch.delenv("LEDGERMQ_TOXIPROXY_FOLDER")
    with pytest.raises(TrialError, match="download it from"):
        find_toxiproxy(None, print, may_build=True)
    monkeypatch.setattr(toxiproxy_program.importlib.util, "find_spec", lambda _name: None)
    with pytest.raises(TrialError, match=r"the extra chaos.* download it from"):
        find_toxiproxy(None, print, may_build=True)
