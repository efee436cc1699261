"""Runs the load programs; each prints one JSON object."""

import json
import os
import select
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Self

ROOT = Path(__file__).resolve().parents[1]
# Extra time for a program to end after its measured seconds.
GRACE_S = 60.0
_SHOWN_CHARS = 2000


class LoadError(Exception):
    """A load program failed; the text ends with its output."""


class Program:
    """One running load program.

    Args:
        argv: its command line.
        cpu: processor to which it is pinned; None: any.

    Usage: `with Program(argv) as p: ...; result = p.result(30)`; leaving the block kills it.
    """

    def __init__(self, argv: Sequence[str], cpu: int | None = None) -> None:
        self._argv = list(argv)
        self._cpu = cpu
        # Not a pipe, which could fill up: it is read only after the program has ended.
        self._errors = tempfile.TemporaryFile("w+", encoding="utf-8")  # noqa: SIM115 - `__exit__`
        self._process: subprocess.Popen[str] | None = None

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            self._argv,
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
            # Its own process group, because some programs start child processes for the load.
            start_new_session=True,
        )
        if self._cpu is not None:
            # Threads inherit the setting, and the program has not started any yet.
            os.sched_setaffinity(self._process.pid, {self._cpu})
        return self

    def __exit__(self, *_: object) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            with self._process:
                pass  # closes the pipes and waits
        self._errors.close()

    @property
    def pid(self) -> int:
        """The id of its process."""
        assert self._process is not None, "not started"
        return self._process.pid

    def await_word(self, word: str, timeout_s: float) -> None:
        """Wait until the program prints a line with this word, after which it must pause.

        Raises:
            LoadError: the program failed or did not print it in time.
        """
        if self.next_line(timeout_s) != word:
            raise LoadError(self._failure(f"did not print {word!r}"))

    def next_line(self, timeout_s: float) -> str:
        """Return the next line that the program prints, after which it must pause.

        Raises:
            LoadError: the program failed or printed none in time.
        """
        assert self._process is not None and self._process.stdout, "not started"  # noqa: PT018
        if not select.select([self._process.stdout], [], [], timeout_s)[0]:
            raise LoadError(self._failure(f"printed no line within {timeout_s:.0f} s"))
        if not (line := self._process.stdout.readline()):
            raise LoadError(self._failure("ended before its next line"))
        return line.strip()

    def proceed(self) -> None:
        """End the current pause of the program; `result` ends all."""
        assert self._process is not None and self._process.stdin, "not started"  # noqa: PT018
        print(file=self._process.stdin, flush=True)

    def result(self, timeout_s: float) -> dict[str, Any]:
        """Wait until the program ends; returns the object that it printed.

        Raises:
            LoadError: the program failed or did not end in time.
        """
        assert self._process is not None, "not started"
        try:
            out, _ = self._process.communicate(timeout=timeout_s + GRACE_S)
        except subprocess.TimeoutExpired:
            raise LoadError(
                self._failure(f"did not end within {timeout_s + GRACE_S:.0f} s")
            ) from None
        if self._process.returncode:
            raise LoadError(self._failure(f"ended with status {self._process.returncode}"))
        try:
            found = json.loads(out.strip().splitlines()[-1])
        except ValueError, IndexError:
            raise LoadError(self._failure(f"printed no JSON but {out[:200]!r}")) from None
        if not isinstance(found, dict):
            raise LoadError(self._failure(f"printed {out[:200]!r}"))
        return found

    def _failure(self, what: str) -> str:
        self._errors.seek(0)
        return f"{' '.join(self._argv)}\n{what}\n{self._errors.read()[-_SHOWN_CHARS:]}"


def run(argv: Sequence[str], timeout_s: float, cpu: int | None = None) -> dict[str, Any]:
    """Run a program and return its result.

    Raises:
        LoadError: see `Program.result`.
    """
    with Program(argv, cpu) as program:
        return program.result(timeout_s)


@contextmanager
def environment(variables: Mapping[str, str]) -> Iterator[None]:
    """Give these variables to this program, and to those that it starts, during a `with` block."""
    before = {name: os.environ.pop(name, None) for name in variables}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name, value in before.items():
            del os.environ[name]
            if value is not None:
                os.environ[name] = value


def flags(**values: object) -> list[str]:
    """Make options: `in_flight=3` gives `--in-flight 3`, True only the name, False nothing."""
    found: list[str] = []
    for name, value in values.items():
        option = "--" + name.replace("_", "-")
        if value is True:
            found.append(option)
        elif value is not False:
            found += [option, f"{value:g}" if isinstance(value, float) else str(value)]
    return found


def python(module: str, *arguments: str) -> list[str]:
    """Return the command line that runs a module of this repository."""
    return [sys.executable, "-m", module, *arguments]


def last_cpu() -> int | None:
    """Return the processor for the lean generator; None with only one."""
    cpus = sorted(os.sched_getaffinity(0))
    return cpus[-1] if len(cpus) > 1 else None
