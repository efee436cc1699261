"""Finds, starts and ends ledgermq's processes."""

import errno
import logging
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import NoReturn

import psutil

from ledgermq.tooling.errors import CommandError

log = logging.getLogger(__name__)


# A folder with an entry for each pid that `pids_of` may find. Tests hide all others with it.
PROC = os.environ.get("LEDGERMQ_PROC")
STOP_TIMEOUT_S = 60.0
_KILL_TIMEOUT_S = 5.0
_PAUSE_S = 0.02
# During exec a process has no command line.
_EXEC_S, _EXEC_PAUSE_S = 1.0, 0.0005
_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# The processes that this program started: they must be waited for.
_children: dict[int, subprocess.Popen[bytes]] = {}


def _ask[T](pid: int, question: Callable[[psutil.Process], T], otherwise: T) -> T:
    """Return `otherwise` if the process has ended, or the system refuses the answer."""
    try:
        return question(psutil.Process(pid))
    except psutil.Error, OSError:
        return otherwise


def words(pid: int) -> Sequence[str]:
    """Return the command line; it is empty for a zombie and a process that has ended."""
    return _ask(pid, psutil.Process.cmdline, [])


def command_line(pid: int) -> str:
    """Return the `words`, joined by blanks."""
    return " ".join(words(pid))


def path_in(pid: int, name: str) -> Path:
    """Return the file that a path means to the process.

    Raises:
        OSError: the path is relative, and the process's working folder cannot be read.
    """
    path = Path(_ask(pid, psutil.Process.cwd, ""), name)
    if not path.is_absolute():
        raise PermissionError(errno.EACCES, f"the working folder of pid {pid} is hidden", name)
    return path


def has_ended(pid: int) -> bool:
    """Whether the process has ended; a zombie has."""
    if child := _children.get(pid):
        return child.poll() is not None
    return _ask(pid, psutil.Process.status, "") in {"", psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD}


def is_paused(pid: int) -> bool:
    """Whether SIGSTOP has stopped the process."""
    return _ask(pid, psutil.Process.status, "") == psutil.STATUS_STOPPED


def _runs_python(pid: int) -> bool:
    """Whether the program is Python: a shell or an editor can have the same words as arguments."""
    # Of another user's process, only the name is readable.
    program = _ask(pid, psutil.Process.exe, "") or _ask(pid, psutil.Process.name, "")
    return Path(program).name.lower().startswith("python")


def is_module(pid: int, module: str, conf: Path | None = None) -> bool:
    """Whether the process is "python -m MODULE", with "-c CONF" if given."""
    words = f" {command_line(pid)} "
    options = f"-c {conf} " if conf else ""
    return f" -m {module} " in words and options in words and _runs_python(pid)


def is_toxiproxy(pid: int, config: Path) -> bool:
    """Whether the process is a toxiproxy server with this configuration file."""
    words = command_line(pid)
    return " -port " in words and words.endswith(f" -config {config}")


def is_command(pid: int, name: str) -> bool:
    """Whether the process is a command that pip installs: "python …/bin/NAME"."""
    return f"/bin/{name} " in f"{command_line(pid)} " and _runs_python(pid)


def runs_in(pid: int, folder: Path) -> bool:
    """Whether the process's working folder is this one."""
    return _ask(pid, psutil.Process.cwd, "") == str(folder.resolve())


def pids_of(kind: str) -> list[int]:
    """Return all processes of a kind, "broker", "namesrv" or "proxy", however they were started."""
    pids = [int(entry.name) for entry in Path(PROC).glob("[0-9]*")] if PROC else psutil.pids()
    return sorted(
        pid for pid in pids if is_module(pid, f"ledgermq.{kind}") or is_command(pid, f"mq{kind}")
    )


def memory_mb(pid: int) -> int:
    """Return the resident memory, 0 for a process that has ended."""
    return _ask(pid, lambda process: process.memory_info().rss >> 20, 0)


def _processor_time(pid: int) -> int:
    """Return the processor time that the process has used, in whole seconds."""
    return _ask(pid, lambda process: int(sum(process.cpu_times()[:2])), 0)


@contextmanager
def interrupts_held() -> Iterator[None]:
    """Delay signals that end this program, so that no process is started and then forgotten."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    held: list[int] = []
    handlers = {n: signal.signal(n, lambda number, _: held.append(number)) for n in _ENDING}
    try:
        yield
    finally:
        for ending, handler in handlers.items():
            signal.signal(ending, handler)
        for number in held:
            signal.raise_signal(number)


def end_by_interrupt() -> None:
    """Make SIGTERM and SIGHUP raise KeyboardInterrupt in this program, unless they are ignored."""

    def interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
        raise KeyboardInterrupt

    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, interrupt)


def start(command: Sequence[str], output: Path, pid_file: Path, env: Mapping[str, str]) -> int:
    """Start a process that survives this program and its terminal; return its pid.

    Returns when the process shows its command line, by which `is_module` recognizes it.

    Args:
        command: program and arguments.
        output: gets what it prints, at the end.
        pid_file: gets its pid.
        env: the whole environment.
    """
    with output.open("ab") as out, interrupts_held():
        child = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=subprocess.STDOUT,
            env=env,
            start_new_session=True,
        )
        _children[child.pid] = child
        pid_file.write_text(f"{child.pid}\n")
    end = time.monotonic() + _EXEC_S
    while not command_line(child.pid) and child.poll() is None and time.monotonic() < end:
        time.sleep(_EXEC_PAUSE_S)
    return child.pid


def read_pid(pid_file: Path) -> int | None:
    """Return the pid in a file; None if there is no file or no number in it."""
    try:
        text = pid_file.read_text().strip()
    except OSError, UnicodeDecodeError:
        return None
    return int(text) if text.isascii() and text.isdecimal() else None


def exit_status(pid: int, timeout_s: float) -> int | None:
    """Return the status of a process that this program started; None if it runs on.

    It is negative after a signal.
    """
    try:
        return _children[pid].wait(timeout_s)
    except subprocess.TimeoutExpired:
        return None


def wait_ended(pids: Sequence[int], timeout_s: float) -> bool:
    """Wait until all have ended; False after the timeout."""
    end = time.monotonic() + timeout_s
    while not all(map(has_ended, pids)):
        if time.monotonic() >= end:
            return False
        time.sleep(_PAUSE_S)
    return True


def end_all(processes: Mapping[str, int], timeout_s: float = STOP_TIMEOUT_S) -> None:
    """Send SIGTERM to labelled processes and wait; kill -9 each that does no work for the timeout.

    Raises:
        CommandError: a process belongs to another user.
    """
    for label, pid in processes.items():
        send_signal(label, pid, signal.SIGTERM)
        send_signal(label, pid, signal.SIGCONT)  # a paused process handles no signal
    for label, pid in processes.items():
        worked = _processor_time(pid)
        while not wait_ended([pid], timeout_s):
            before, worked = worked, _processor_time(pid)
            if worked == before:
                log.warning("%s (pid %s) did not end and does nothing: kill -9.", label, pid)
                kill_all({label: pid})
                break
            log.warning(
                "%s (pid %s) is still busy stopping, for example saving many queues.", label, pid
            )


def kill_all(processes: Mapping[str, int]) -> None:
    """Send SIGKILL to labelled processes and wait until they have ended.

    Raises:
        CommandError: a process belongs to another user.
    """
    for label, pid in processes.items():
        send_signal(label, pid, signal.SIGKILL)
    wait_ended(list(processes.values()), _KILL_TIMEOUT_S)


def send_signal(label: str, pid: int, number: signal.Signals) -> None:
    """Send a signal, unless the process has ended.

    Raises:
        CommandError: it belongs to another user.
    """
    try:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
    except PermissionError as e:
        raise CommandError(
            f"{label} (pid {pid}) is another user's: stop it as that user, or as root."
        ) from e
