"""Fills in and runs the user's commands for a fault and for its repair."""

import re
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress

import psutil

from ledgermq.tooling.errors import CommandError

# Other braces, and the shell's ${host}, stay as they are.
_PLACEHOLDER = re.compile(r"(?<!\$)\{(host|node)\}")
# No shell gives these characters a meaning, and no program takes such a word for an option.
_PLAIN = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+")


def filled(command: str, values: Mapping[str, str]) -> str:
    """Return a command line with the values of {host} and {node}.

    Raises:
        CommandError: a value is no plain name or address. Servers supply it, so it is not trusted.
    """

    def value_of(found: re.Match[str]) -> str:
        if not _PLAIN.fullmatch(value := values[found[1]]):
            raise CommandError(
                f"No drill: the leader's {found[0]} is {value!a}, which is not a plain name or"
                " address. Check the brokers' brokerIP1 and dLegerSelfId."
            )
        return value

    return _PLACEHOLDER.sub(value_of, command)


def run(command: str, timeout_s: float, *, must_finish: bool = False) -> str:
    """Run a command line; return how it has failed, or "".

    It shares the terminal, so ssh can ask for a password. Its output goes to stderr.

    Args:
        must_finish: it ignores Ctrl-C and the loss of the terminal.
    """
    line = f"trap '' INT HUP\n{command}" if must_finish else command
    with subprocess.Popen(["/bin/sh", "-c", line], stdout=sys.__stderr__) as process:
        try:
            code = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            return f"did not end within {timeout_s:g} s"
        finally:
            if process.poll() is None:
                _kill_with_children(process.pid)
    return f"ended with exit code {code if code > 0 else 128 - code}" if code else ""


def _kill_with_children(pid: int) -> None:
    with suppress(psutil.Error):
        shell = psutil.Process(pid)
        for process in [shell, *shell.children(recursive=True)]:
            with suppress(psutil.Error):
                process.kill()
