"""Runs the commands of a documentation page, as a reader with a fresh copy of the checkout does.

Only ports, store folder and home folder are changed.
"""

import os
import pty
import re
import select
import signal
import subprocess
import sys
import tty
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from tests.drill.fast_try import ROOT, copy_of_the_tree
from tests.support.output import read_line
from tests.support.ports import free_range
from tests.unit.docs.blocks import Block

# An installation compiles some functions.
BLOCK_TIMEOUT_S = 180
SILENCE_TIMEOUT_S = 50
_NOT_THE_READERS = {"LEDGERMQ_VENV", "VIRTUAL_ENV"}


def run_program(
    argv: list[object], folder: Path, env: Mapping[str, str], where: str, stop_after_lines: int = 0
) -> str:
    """Run a program that must succeed, and return its output.

    With `stop_after_lines`, send SIGTERM once the program has printed that many lines.
    """
    with subprocess.Popen(
        [*map(str, argv)], cwd=folder, env=env, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    ) as program:  # fmt: skip
        try:
            first = "".join(read_line(program) for _ in range(stop_after_lines))
            if stop_after_lines:
                program.terminate()
            rest, errors = program.communicate(timeout=BLOCK_TIMEOUT_S)
        finally:
            program.kill()
    assert program.returncode == 0, f"{where}: {errors or rest}"
    assert "Traceback" not in errors, f"{where}: {errors}"
    return first + rest


class Terminal:
    """A shell that keeps its folder and exported variables from one block to the next."""

    def __init__(self, folder: Path, start: Path, env: dict[str, str]) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._env = env
        self._start = start
        self._printed = folder / "printed"
        self._state = folder / "state"
        self._state.write_text("")

    def type(self, text: str, where: str, codes: Collection[int] = (0,)) -> str:
        """Run lines that must exit with one of `codes`, and return their output."""
        remember = f"{{ export -p; echo cd \"'$PWD'\"; }} >'{self._state}'"
        # To a file, because background processes would keep a pipe open.
        with self._printed.open("w+") as out:
            done = subprocess.run(
                ["/bin/sh", "-ec", f". '{self._state}'\n{text}\n{remember}\n"],
                cwd=self._start, env=self._env, check=False, stdin=subprocess.DEVNULL,
                stdout=out, stderr=subprocess.STDOUT, timeout=BLOCK_TIMEOUT_S,
            )  # fmt: skip
        shown = self._printed.read_text()
        assert done.returncode in codes, f"{where}: {shown}"
        assert "Traceback" not in shown, f"{where}: {shown}"
        return shown


class Reader:
    """Runs the blocks of a page in order, with a copy of the checkout and a home folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.root = copy_of_the_tree(folder / "ledgermq")
        venv = Path(os.environ.get("LEDGERMQ_VENV") or ROOT / ".venv")
        # Skips the installation, which other tests cover.
        (self.root / ".venv").symlink_to(venv)
        self.home = folder / "home"
        self.shop = self.home / "shop"
        for made in (self.shop, folder / "bin"):
            made.mkdir(parents=True)
        self._bring_python3(folder / "bin")
        self.first_port = free_range()
        self.name_server = f"localhost:{self.first_port}"
        self.env = {k: v for k, v in os.environ.items() if k not in _NOT_THE_READERS} | {
            "HOME": str(self.home),
            "PATH": f"{folder / 'bin'}:{os.environ['PATH']}",
            "STORE_ROOT": str(folder / "store"),
            "NAMESRV_PORT": str(self.first_port),
            "BROKER_PORT": str(self.first_port + 3),
            "DLEDGER_PORT": str(self.first_port + 80),
            "PROXY_PORT": str(self.first_port + 76),
            # `pip install .` without a compilation, which other tests cover.
            "HATCH_BUILD_NO_HOOKS": "true",
        }
        self._client_env = self.env | {"NAMESRV_ADDR": self.name_server}
        self._terminal = Terminal(folder / "terminal", self.root, self.env)

    def _bring_python3(self, folder: Path) -> None:
        """The machine's own python3 may be too old."""
        python = Path(sys.base_prefix) / "bin" / f"python3.{sys.version_info.minor}"
        script = folder / "python3"
        script.write_text(f'#!/bin/sh\nexec "{python}" "$@"\n')
        script.chmod(0o755)

    def install(self) -> None:
        """Put the commands on the PATH, without the installation that another test covers."""
        (self.folder / "bin" / "ledgermq").symlink_to(self.root / "fast-try.sh")
        for name in ("mqadmin", "mqbroker", "mqnamesrv", "mqproxy", "mqshutdown"):
            (self.folder / "bin" / name).symlink_to(self.root / "bin" / name)

    def type(self, block: Block, page: str, *, codes: Collection[int] = (0,)) -> str:
        """Run a shell block unchanged and return its output."""
        where = f"{page}:{block.line}"
        text = block.text.replace("localhost:9876", self.name_server)
        # The tests cannot run themselves.
        text = re.sub(r"(?m)^\./test\.sh ", "./test.sh help ", text)
        return self._terminal.type(text, where, codes)

    def save(self, block: Block) -> None:
        """Save a Python block under the file name in it."""
        (self.shop / block.file_name).write_text(block.text)

    def _python(self) -> Path:
        # Those that the pages make, else that of the commands.
        environments = self.shop / ".venv", self.root / ".venv"
        return next(e / "bin" / "python" for e in environments if e.exists())

    def run(self, block: Block, page: str) -> str:
        """Run a Python block that must log no traceback, and return its standard output."""
        self.save(block)
        argv, where = [self._python(), "-u", block.file_name], f"{page}:{block.line}"
        return run_program(argv, self.shop, self._client_env, where)

    def watch(self, block: Block, page: str, is_complete: Callable[[str], bool] | None) -> str:
        """Run a Python block at a terminal, and return its output together with its log.

        With `is_complete`, press Ctrl-C as soon as it accepts the output so far.
        """
        self.save(block)
        # At a terminal, Python writes whole lines, so a log line cannot split a printed one.
        ours, theirs = pty.openpty()
        tty.setraw(theirs)
        printed, where = "", f"{page}:{block.line}"
        with os.fdopen(ours, "rb", buffering=0) as screen, subprocess.Popen(
            [self._python(), block.file_name], cwd=self.shop,
            env=self._client_env | {"PYTHONUNBUFFERED": ""}, stdout=theirs, stderr=theirs,
        ) as program:  # fmt: skip
            os.close(theirs)
            try:
                while True:
                    is_ready = select.select([screen], [], [], SILENCE_TIMEOUT_S)[0]
                    assert is_ready, f"{where} still runs, and has printed only:\n{printed}"
                    try:
                        printed += screen.read(1 << 16).decode()
                    except OSError:  # Linux reports the end of a terminal's output as an error.
                        break
                    if is_complete and printed.endswith("\n") and is_complete(printed):
                        program.send_signal(signal.SIGINT)
                        is_complete = None
                program.wait(SILENCE_TIMEOUT_S)
            finally:
                program.kill()
        assert program.returncode == 0, f"{where}: {printed}"
        return printed

    def own_processes(self) -> list[int]:
        """Return the pids of all processes in this copy's folder or in a home folder."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if (process / "cwd").readlink().is_relative_to(self.folder) and (
                    process / "cmdline"
                ).read_bytes():
                    found.append(int(process.name))
            except OSError:
                continue
        return found

    def close(self) -> None:
        """Kill the remaining processes."""
        for pid in self.own_processes():
            os.kill(pid, signal.SIGKILL)
