"""What signals do to a server: name server, broker and dashboard share these rules."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import wait_until

ROOT = Path(__file__).resolve().parents[3]
_SERVER = """
import asyncio, fcntl, sys, termios
from ledgermq.process.daemon import start_log, stop_signal

async def main():
    stopping = stop_signal()
    print("ready", flush=True)
    await stopping.wait()
    print("stopped", flush=True)

if sys.stdin.isatty():
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
start_log("server.log", [])
asyncio.run(main())
"""


@pytest.fixture(autouse=True)
def hangup_by_default() -> Iterator[None]:
    """The servers inherit how these tests treat SIGHUP, which `nohup` ignores."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


@contextmanager
def server(folder: Path, *, terminal: int = subprocess.DEVNULL) -> Iterator[subprocess.Popen[str]]:
    """A server that has started, without a terminal unless one is given."""
    with (folder / "stderr").open("w") as errors:
        process = subprocess.Popen(
            [sys.executable, "-c", _SERVER],
            env={**os.environ, "PYTHONPATH": str(ROOT), "ROCKETMQ_LOG_HOME": str(folder)},
            stdin=terminal,
            stdout=subprocess.PIPE,
            stderr=errors,
            start_new_session=True,
            text=True,
        )
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == "ready\n"
        yield process
    finally:
        process.kill()
        process.wait()
        process.stdout.close()


def stops(process: subprocess.Popen[str]) -> bool:
    """Whether it ends in the regular way."""
    rest, _ = process.communicate(timeout=30)
    return (rest, process.returncode) == ("stopped\n", 0)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stops(tmp_path: Path, number: int) -> None:
    with server(tmp_path) as process:
        process.send_signal(number)
        assert stops(process)


def test_stops_when_its_terminal_is_closed(tmp_path: Path) -> None:
    screen, terminal = os.openpty()
    with server(tmp_path, terminal=terminal) as process:
        os.close(terminal)
        os.close(screen)
        assert stops(process)


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGUSR1])
def test_opens_a_rotated_log_again(tmp_path: Path, number: int) -> None:
    """As the postrotate script of logrotate asks for."""
    log = tmp_path / "server.log"
    with server(tmp_path) as process:
        log.rename(tmp_path / "server.log.1")
        process.send_signal(number)
        wait_until(log.exists, what="a new log file")
        process.terminate()
        assert stops(process)


def test_sigquit_shows_what_each_thread_does(tmp_path: Path) -> None:
    with server(tmp_path) as process:
        process.send_signal(signal.SIGQUIT)
        wait_until(lambda: "most recent call first" in (tmp_path / "stderr").read_text())
        process.terminate()
        assert stops(process)


def test_nohup_stays_in_force(tmp_path: Path) -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with server(tmp_path) as process:
        process.send_signal(signal.SIGHUP)
        process.terminate()
        assert stops(process)
    assert "signal" not in (tmp_path / "server.log").read_text()
