"""Finding and ending ledgermq's processes, and mqshutdown."""

import logging
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ledgermq.local import shutdown
from ledgermq.local.errors import TrialError
from ledgermq.local.machine import processes
from tests.unit.shell import sh

PYTHON = "/usr/bin/python3.11"
BROKER = ["/x y/.venv/bin/python", "-P", "-m", "ledgermq.broker", "-c", "/s/broker-n0.conf"]
MakeProcess = Callable[..., int]


@pytest.fixture
def proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder that replaces /proc."""
    folder = tmp_path / "proc"
    (folder / "self").mkdir(parents=True)
    (folder / "self" / "cmdline").touch()
    monkeypatch.setattr(processes, "PROC", folder)
    return folder


@pytest.fixture
def process(proc: Path) -> Iterator[MakeProcess]:
    """Starts sleeping processes; `proc` shows them with the given program and arguments."""
    started: list[subprocess.Popen[bytes]] = []

    def make(program: str, arguments: list[str]) -> int:
        child = subprocess.Popen(["sleep", "60"])
        started.append(child)
        folder = proc / str(child.pid)
        folder.mkdir()
        (folder / "exe").symlink_to(program)
        (folder / "cmdline").write_bytes("".join(f"{word}\0" for word in arguments).encode())
        (folder / "status").write_text("Name:\tpython\nVmRSS:\t   43008 kB\n")
        (folder / "stat").write_text("1 (py) x) S 1 1 1 0 -1 0 0 0 0 0 600 20 0")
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
    pid = process(PYTHON, BROKER)
    (proc / str(pid) / "exe").unlink()
    (proc / str(pid) / "comm").write_text(f"{name}\n")
    assert processes.pids_of("broker") == ([pid] if ours else [])


def test_reports_that_another_users_process_cannot_be_stopped(
    process: MakeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_pid: int, _number: int) -> None:
        raise PermissionError

    pid = process(PYTHON, BROKER)
    with monkeypatch.context() as patched:
        patched.setattr(processes.os, "kill", refuse)
        with pytest.raises(TrialError, match=rf"n0 \(pid {pid}\) is another user's"):
            processes.end_all({"n0": pid})


def test_a_process_that_is_busy_stopping_is_not_killed(
    process: MakeProcess, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Its processor time grows once, then the process hangs."""
    pid = process(PYTHON, BROKER)
    worked = iter(["6", "7", "7"])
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
    (proc / str(pid) / "stat").write_text("1 (py) Z 1 1")
    assert processes.has_ended(pid)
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


PS = """
case "$*" in
"-A -o pid=") printf ' 11\\n 12\\n 13\\n' ;;
*"-p 11 -o stat="*) echo 'S+   /opt/Python -P -m ledgermq.broker -c /a b/n0.conf' ;;
*"-p 12 -o stat="*) echo 'Z    (Python) -m ledgermq.broker -c /a b/n0.conf' ;;
*"-p 13 -o stat="*) echo 'S    vim -m ledgermq.broker -c /a b/n0.conf' ;;
*"-p 13 -o comm="*) echo /usr/bin/vim ;;
*"-o comm="*) echo '/opt/my apps/Python.app/Contents/MacOS/Python' ;;
*"-p 11 -o rss="*) echo ' 43008' ;;
esac
"""


@pytest.fixture
def mac(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine without /proc; returns the folder of its programs."""
    tools = tmp_path / "tools"
    monkeypatch.setattr(processes, "PROC", tmp_path / "none")
    monkeypatch.setenv("PATH", str(tools), prepend=os.pathsep)
    return tools


def test_uses_ps_without_proc(mac: Path) -> None:
    sh.program(mac / "ps", PS)
    assert processes.pids_of("broker") == [11]
    assert processes.memory_mb(11) == 42
    assert processes.is_module(11, "ledgermq.broker", Path("/a b/n0.conf"))
    assert [processes.has_ended(pid) for pid in (11, 12, 14)] == [False, True, True]


def test_finds_the_working_folder_without_proc(mac: Path, tmp_path: Path) -> None:
    """A copied folder contains the pid file of another folder's broker."""
    (tmp_path / "1m").mkdir()
    (tmp_path / "2m").mkdir()
    inode = (tmp_path / "1m").stat().st_ino
    words = "-a -p 11 -d cwd -F i"
    sh.program(mac / "lsof", f'[ "$*" = "{words}" ] && printf "p11\\nfcwd\\ni{inode}\\n"')
    assert processes.runs_in(11, tmp_path / "1m")
    assert not processes.runs_in(11, tmp_path / "2m")
