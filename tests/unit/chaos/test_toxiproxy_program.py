"""How `fast-try.sh chaos` gets toxiproxy-server; scripts stand for Go and conda."""

import sys
from pathlib import Path

import pytest

from ledgermq.local.cluster import settings
from ledgermq.local.errors import TrialError
from ledgermq.local.toxiproxy import program as toxiproxy_program
from ledgermq.local.toxiproxy.program import find_toxiproxy

GO = 'echo "$2" >"$GOBIN/server"'


@pytest.fixture
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only folder on the PATH."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("LEDGERMQ_TOXIPROXY_FOLDER", str(tmp_path / "toxiproxy"))
    monkeypatch.setattr(toxiproxy_program, "_GO_FOLDER", str(tmp_path))
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "platform", "linux")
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
    with pytest.raises(TrialError, match=r"^[^\n]*Go or conda\. Install it: curl .*$"):
        find_toxiproxy(None, print, may_build=True)
    script(tools / "go", "echo downloading >&2; echo no network >&2; exit 1")
    with pytest.raises(TrialError, match=r"^[^\n]*: no network\. Install it: curl .*$"):
        find_toxiproxy(None, print, may_build=True)
    monkeypatch.delenv("LEDGERMQ_TOXIPROXY_FOLDER")
    monkeypatch.setattr(sys, "platform", "darwin")
    with pytest.raises(TrialError, match=r"brew install toxiproxy$"):
        find_toxiproxy(None, print, may_build=True)


def test_the_build_is_found_without_the_script(tools: Path, monkeypatch) -> None:
    script(tools / "go", GO)
    built = find_toxiproxy(None, print, may_build=True)
    monkeypatch.delenv("LEDGERMQ_TOXIPROXY_FOLDER")
    assert find_toxiproxy(None, print, may_build=False) == built


def test_macos_needs_a_second_address_only_for_clients(tools: Path, monkeypatch) -> None:
    script(server := tools / "toxiproxy-server", "")
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(settings, "port_trouble", lambda host, _: host != "127.0.0.1")
    assert find_toxiproxy(None, print, may_build=False) == server
    assert settings.link_host_problem().endswith("sudo ifconfig lo0 alias 127.0.0.2 up")
