"""Starts and ends a user's commands, and records what they print."""

import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Self

import psutil

from ledgermq.local.errors import TrialError
from ledgermq.tooling import processes
from ledgermq.tooling.report.record import CommandRecord, Printed
from ledgermq.tooling.waiting import wait_for

# Time between SIGTERM and SIGKILL, as in `docker stop`.
GRACE_S = 10.0
_KILL_S = 5.0
_CHUNK_BYTES = 1 << 16
_LONGEST_LINE = 1000
# Kills a process group when the pipe from this program closes, so also after a SIGKILL of chaos.
_KEEPER = 'read -r _; kill -s KILL -- "-$0"'


class Child:
    """A running command; leaving the block kills it.

    Args:
        words: program and arguments.
        env: the whole environment.
        printed: gets the lines of its output.
        label: put before each line on the terminal; "" passes the output on unchanged.
        own_group: start a process group, which gets all signals. Otherwise the command shares
            the terminal, with its input and Ctrl-C.

    Raises:
        TrialError: it cannot be started.
    """

    def __init__(
        self,
        words: Sequence[str],
        env: Mapping[str, str],
        printed: deque[Printed],
        label: str = "",
        *,
        own_group: bool = True,
    ) -> None:
        self._printed: deque[Printed] | None = printed
        self._label = label
        self._keeper: subprocess.Popen[bytes] | None = None
        try:
            self._process = subprocess.Popen(
                words, env=env, stdin=subprocess.DEVNULL if own_group else None, bufsize=0,
                stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=own_group,
            )  # fmt: skip
        except OSError as e:
            raise TrialError(f"Cannot start {words[0]}: {e.strerror}") from e
        if own_group:
            self._keeper = subprocess.Popen(
                ["/bin/sh", "-c", _KEEPER, str(self._process.pid)], stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
            )  # fmt: skip
        # As a daemon: a process that the command leaves behind may keep its output open.
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @classmethod
    def in_shell(cls, record: CommandRecord, env: Mapping[str, str]) -> Self:
        """Start the command line of an option, such as `--worker`."""
        return cls(["/bin/sh", "-c", record.command], env, record.printed, f"{record.name}: ")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def exit_code(self) -> int | None:
        """Return the exit code as a shell has it, 128 and more after a signal; None if it runs."""
        status = self._process.poll()
        return status if status is None or status >= 0 else 128 - status

    def wait(self, timeout_s: float) -> bool:
        """Wait until all its processes have ended; False after the timeout."""
        return bool(wait_for(lambda: not self._is_running() or None, timeout_s))

    def terminate(self) -> bool:
        """Send SIGTERM, and SIGKILL after GRACE_S; return whether SIGTERM was enough."""
        self.send_signal(signal.SIGTERM)
        try:
            return self.wait(GRACE_S)
        finally:
            self.kill()

    def kill(self) -> None:
        """Send SIGKILL, and read the rest of the output; a second call does nothing."""
        if self._printed is None:
            return
        self.send_signal(signal.SIGKILL)
        self.wait(_KILL_S)
        if self._keeper:
            self._keeper.kill()
            self._keeper.communicate()
            self._keeper = None
        self._reader.join(_KILL_S)
        # What a remaining process prints later is not part of the run.
        self._printed = None

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to its process group; without one, to its process."""
        if self._keeper is None:
            self._process.send_signal(number)
            return
        # macOS denies a signal to a process group that has only zombies.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, number)

    def has_client(self, client_id: str) -> bool:
        """Whether a client id names one of its processes; by default, those of all clients do."""
        for number in re.findall(r"\b[1-9]\d{0,6}\b", client_id):
            with suppress(OSError):
                if os.getpgid(int(number)) == self._process.pid:
                    return True
        return False

    def _is_running(self) -> bool:
        if self._process.poll() is None:
            return True
        return self._keeper is not None and _has_members(self._process.pid)

    def _read(self) -> None:
        assert self._process.stdout
        rest = b""
        with self._process.stdout as output:
            while chunk := output.read(_CHUNK_BYTES):
                if not self._label:
                    _show(chunk)
                *lines, rest = (rest + chunk).split(b"\n")
                if len(rest) > _CHUNK_BYTES:
                    lines, rest = [*lines, rest], b""
                self._note(lines)
        self._note([rest] if rest else [])

    def _note(self, lines: Sequence[bytes]) -> None:
        if self._label:
            _show(b"".join(b"%s%s\n" % (self._label.encode(), line) for line in lines))
        texts = [line[:_LONGEST_LINE].decode(errors="replace").rstrip() for line in lines]
        if (printed := self._printed) is not None:
            printed.extend([Printed(time.monotonic_ns(), text) for text in texts])


def _show(output: bytes) -> None:
    with suppress(BrokenPipeError):  # for example `| head`
        sys.stdout.buffer.write(output)
        sys.stdout.buffer.flush()


def _has_members(group: int) -> bool:
    """Whether a process of a process group runs. In a container, orphans may stay zombies."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError, PermissionError:
        return False
    for pid in psutil.pids():
        with suppress(ProcessLookupError, PermissionError):
            if os.getpgid(pid) == group and not processes.has_ended(pid):
                return True
    return False
