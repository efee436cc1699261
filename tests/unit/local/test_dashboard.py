"""`ledgermq dashboard`: where its settings come from, and its errors."""

from io import StringIO
from pathlib import Path
from typing import Any

import pytest

from ledgermq.local import cli
from ledgermq.local.cluster.settings import from_environment
from ledgermq.local.commands import dashboard, start
from ledgermq.local.commands.current import is_name_server_of

FILE = "server.port = 8082\nrocketmq.config.namesrvAddr = 10.0.0.1:9876;10.0.0.2:9876\n"


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current folder, of a user without a cluster."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("STORE_ROOT", str(tmp_path / "store"))
    monkeypatch.delenv("NAMESRV_ADDR", raising=False)
    return tmp_path


def call(*arguments: str) -> int:
    with pytest.raises(SystemExit) as ended:
        cli.main(["dashboard", *arguments])
    return int(ended.value.code or 0)


@pytest.mark.parametrize(
    ("arguments", "file", "environment", "name_server", "port"),
    [
        ([], "", "", None, 8080),
        ([], "", "10.0.0.9:9876", "10.0.0.9:9876", 8080),
        ([], FILE, "10.0.0.9:9876", "10.0.0.1:9876;10.0.0.2:9876", 8082),
        (["-n", "h:1", "--port", "0"], FILE, "", "h:1", 0),
        (["--server.port=7", "--rocketmq.config.namesrvAddr=h:1"], FILE, "", "h:1", 7),
    ],
)
def test_options_come_before_the_file_and_the_environment(
    folder: Path,
    monkeypatch: pytest.MonkeyPatch,
    arguments: list[str],
    file: str,
    environment: str,
    name_server: str | None,
    port: int,
) -> None:
    if file:
        (folder / "application.properties").write_text(file)
    if environment:
        monkeypatch.setenv("NAMESRV_ADDR", environment)
    found: list[Any] = []
    monkeypatch.setattr(dashboard, "run", lambda _settings, *values: found.append(values))
    assert call(*arguments) == 0
    assert found == [(name_server, port, "127.0.0.1", None)]


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (["-c", "missing.properties"], 2, "Cannot read missing.properties: No such file"),
        (["--host", "0.0.0.0"], 1, "ledgermq dashboard --add-user"),
        (["--users", "nobody"], 1, "nobody has nobody who may log in"),
        (["-n", "nonsense", "--port", "0"], 1, "holds 'nonsense', not host:port"),
    ],
)
def test_errors_say_what_to_do(
    folder: Path, capsys: pytest.CaptureFixture[str], arguments: list[str], code: int, text: str
) -> None:
    assert call(*arguments) == code
    assert text in capsys.readouterr().err


def test_invalid_port_in_the_file_is_refused(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (folder / "application.properties").write_text("server.port = many\n")
    assert call() == 2
    assert "server.port=many is no port" in capsys.readouterr().err


def test_adding_a_user(folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    file = folder / "dashboard" / "users.properties"
    monkeypatch.setattr("sys.stdin", StringIO("correct horse\n"))
    assert call("--add-user", "anna", "--role", "operate") == 0
    assert f"anna may log in (operate). File: {file}" in capsys.readouterr().out
    assert file.read_text().startswith("anna=operate:")


@pytest.mark.parametrize(("deployment", "page"), [("single", ""), ("dledger", "/raft")])
def test_start_shows_the_cluster(folder: Path, monkeypatch, deployment: str, page: str) -> None:
    done: list[object] = []
    monkeypatch.setattr(start, "_start", lambda settings, **_: done.append(settings.deployment))
    monkeypatch.setattr(start, "port_trouble", lambda *_: "it is taken")
    monkeypatch.setattr(start.dashboard, "run", lambda s, **kw: done.extend([s.name_server, kw]))
    with pytest.raises(SystemExit):
        cli.main(["start", deployment, "--dashboard"])
    assert done == [deployment, "127.0.0.1:9876", {"page": page, "port": 0}]


@pytest.mark.parametrize(
    ("addresses", "is_local"),
    [
        ("localhost:9876", True),
        ("127.0.0.1:9876; LOCALHOST:9876;", True),
        ("localhost:9877", False),
        ("127.0.0.1:9876;10.0.0.1:9876", False),
    ],
)
def test_only_the_local_cluster_has_drills(addresses: str, is_local: bool) -> None:
    assert is_name_server_of(from_environment({}), addresses) == is_local
