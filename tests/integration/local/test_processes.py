"""Finding and ending ledgermq's processes, and mqshutdown."""

import logging
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ledgermq.local import shutdown
from ledgermq.tooling import processes
from ledgermq.tooling.errors import CommandError
from tests.support import wait_until
from tests.support.fake_proc import replace_proc, show

PYTHON = "/usr/bin/python3.11"
BROKER = ["/x y/.venv/bin/python", "-P", "-m", "ledgermq.broker", "-c", "/s/broker-n0.conf"]
MakeProcess = Callable[..., int]


@pytest.fixture
def proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder that replaces /proc."""
    return replace_proc(tmp_path / "proc", monkeypatch)


@pytest.fixture
def process(proc: Path) -> Iterator[MakeProcess]:
    """Starts sleeping processes; `proc` shows them with the given program and arguments."""
    started: list[subprocess.Popen[bytes]] = []

    def make(program: str, arguments: list[str]) -> int:
        child = subprocess.Popen(["sleep", "60"])
        started.append(child)
        show(proc, child.pid, program, arguments)
        return child.pid

    yield make
    for child in started:
        child.kill()
        child.wait()


def shut_down(kind: str, capsys: pytest.CaptureFixture[str]) -> tuple[int, list[str]]:
    """The exit code and the printed lines of mqshutdown."""
    code = 0
    try:
        shutdown.main([kind])
    except SystemExit as end:
        code = int(end.code or 0)
    return code, "".join(capsys.readouterr()).splitlines()


@pytest.mark.parametrize(
    ("program", "arguments", "ours"),
    [
        pytest.param(PYTHON, BROKER, True, id="python -m"),
        pytest.param(f"{PYTHON} (deleted)", BROKER, True, id="its file replaced by an update"),
        pytest.param(
            PYTHON, ["/v/bin/python", "/v/bin/mqbroker", "-c", "x"], True, id="pip's command"
        ),
        pytest.param(PYTHON, ["python", "-m", "ledgermq.broker"], True, id="no arguments"),
        pytest.param("/bin/dash", ["sh", "-c", *BROKER], False, id="a shell that starts one"),
        pytest.param("/usr/bin/vim", ["vim", *BROKER], False, id="an editor"),
        pytest.param("/usr/bin/java", ["java", *BROKER], False, id="Java"),
        pytest.param(PYTHON, ["python", "-m", "ledgermq.namesrv"], False, id="the other kind"),
        pytest.param(PYTHON, ["python", "-m", "ledgermq.brokers"], False, id="a longer name"),
        pytest.param(PYTHON, [], False, id="a zombie, which has no arguments"),
    ],
)
def test_mqshutdown_recognizes_brokers(
    process: MakeProcess,
    program: str,
    arguments: list[str],
    ours: bool,
    capsys: pytest.CaptureFixture[str],
) -> None:
    pid = process(program, arguments)
    asked = [f"The mqbroker({pid}) is running...", f"Send shutdown request to mqbroker({pid}) OK"]
    expected = (0, asked) if ours else (255, ["No mqbroker running."])
    assert shut_down("broker", capsys) == expected


def test_mqshutdown_ends_all_processes_of_a_kind(
    process: MakeProcess, capsys: pytest.CaptureFixture[str]
) -> None:
    pids = sorted(process(PYTHON, BROKER) for _ in range(2))
    namesrv = process(PYTHON, ["python", "-m", "ledgermq.namesrv"])
    assert shut_down("broker", capsys)[1][0] == f"The mqbroker({pids[0]} {pids[1]}) is running..."
    assert [exit_code(pid) for pid in pids] == [-signal.SIGTERM] * 2
    asked = f"Send shutdown request to mqnamesrv({namesrv}) OK"
    assert shut_down("namesrv", capsys)[1][1] == asked
    assert exit_code(namesrv) == -signal.SIGTERM
    proxy = process(PYTHON, ["/v/bin/python", "/v/bin/mqproxy", "-pc", "x"])
    assert shut_down("proxy", capsys)[1][0] == f"The mqproxy({proxy}) is running..."
    assert exit_code(proxy) == -signal.SIGTERM


def exit_code(pid: int) -> int:
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@pytest.mark.parametrize("kind", ["", "java", "mqbroker"])
def test_mqshutdown_without_a_valid_kind_prints_the_usage(
    kind: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert shut_down(kind, capsys) == (2, ["usage: mqshutdown broker | namesrv | proxy"])


@pytest.mark.parametrize(("name", "ours"), [("python3.11", True), ("vim", False)])
def test_finds_another_users_process(
    proc: Path, process: MakeProcess, name: str, ours: bool
) -> None:
    """The link to its program is not readable, but its name is."""
    pid = process(f"/usr/bin/{name}", BROKER)
    (proc / str(pid) / "exe").unlink()
    assert processes.pids_of("broker") == ([pid] if ours else [])


def test_reports_that_another_users_process_cannot_be_stopped(
    process: MakeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_pid: int, _number: int) -> None:
        raise PermissionError

    pid = process(PYTHON, BROKER)
    with monkeypatch.context() as patched:
        patched.setattr(processes.os, "kill", refuse)
        with pytest.raises(CommandError, match=rf"n0 \(pid {pid}\) is another user's"):
            processes.end_all({"n0": pid})


def test_a_process_that_is_busy_stopping_is_not_killed(
    process: MakeProcess, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Its processor time grows once, then the process hangs."""
    pid = process(PYTHON, BROKER)
    worked = iter([6, 7, 7])
    sent: list[int] = []
    monkeypatch.setattr(processes, "_processor_time", lambda _: next(worked))
    monkeypatch.setattr(processes, "wait_ended", lambda *_: False)
    with monkeypatch.context() as patched, caplog.at_level(logging.WARNING):
        patched.setattr(processes.os, "kill", lambda _, number: sent.append(number))
        processes.end_all({"n0": pid})
    assert sent == [signal.SIGTERM, signal.SIGCONT, signal.SIGKILL]
    assert [("still busy" in m, "kill -9" in m) for m in caplog.messages] == [
        (True, False),
        (False, True),
    ]


def test_is_module_compares_the_configuration_file(process: MakeProcess) -> None:
    pid = process(PYTHON, BROKER)
    for name, found in (("broker-n0.conf", True), ("broker-n1.conf", False), ("*", False)):
        assert processes.is_module(pid, "ledgermq.broker", Path("/s", name)) is found


def test_memory_is_in_megabytes(process: MakeProcess) -> None:
    assert processes.memory_mb(process(PYTHON, BROKER)) == 42
    assert processes.memory_mb(1) == 0


def test_a_process_during_exec_has_not_ended(proc: Path, process: MakeProcess) -> None:
    """During exec a process briefly has no command line; a zombie never has one."""
    pid = process(PYTHON, [])
    assert not processes.has_ended(pid)
    show(proc, 1, PYTHON, [], state="Z")
    assert processes.has_ended(1)
    assert processes.has_ended(99999999)


def test_an_interrupt_waits_until_the_pid_is_stored(tmp_path: Path) -> None:
    pid_file = tmp_path / "pid"

    def start() -> None:
        with processes.interrupts_held():
            signal.raise_signal(signal.SIGINT)
            processes.start(["sleep", "60"], tmp_path / "out", pid_file, os.environ)

    with pytest.raises(KeyboardInterrupt):
        start()
    pid = processes.read_pid(pid_file)
    assert pid is not None
    processes.kill_all({"sleep": pid})


def test_a_relative_path_needs_the_working_folder(proc: Path) -> None:
    folder = show(proc, 1, PYTHON, BROKER)
    assert processes.path_in(1, "a.conf") == folder / "a.conf"
    (proc / "1" / "cwd").unlink()
    assert processes.path_in(1, "/s/a.conf") == Path("/s/a.conf")
    with pytest.raises(PermissionError, match="working folder of pid 1"):
        processes.path_in(1, "a.conf")


def test_real_processes_are_found_only_if_the_variable_lists_them(tmp_path: Path) -> None:
    """The variable keeps the tests' mqshutdown away from the other servers of the machine."""
    words = [sys.executable, "-c", "input()", "-m", "ledgermq.unused", "a b"]
    finder = "from ledgermq.tooling.processes import pids_of; print(pids_of('unused'))"

    def found() -> str:
        env = os.environ | {"LEDGERMQ_PROC": str(tmp_path)}
        return subprocess.check_output([sys.executable, "-c", finder], env=env, text=True).strip()

    with subprocess.Popen(words, stdin=subprocess.PIPE, cwd=tmp_path) as child:
        wait_until(lambda: child.pid in processes.pids_of("unused"), what="the child")
        assert found() == "[]"
        (tmp_path / str(child.pid)).touch()
        assert found() == f"[{child.pid}]"
        assert processes.words(child.pid)[1:] == words[1:]
        assert processes.runs_in(child.pid, tmp_path)
        assert not processes.runs_in(child.pid, tmp_path.parent)
        child.communicate(b"\n")
