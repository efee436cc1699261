"""One ssh connection to a machine, over which functions run there as root."""

import getpass
import json
import os
import queue
import re
import shlex
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, cast, get_type_hints

import msgspec

from ledgermq.base.pausing_python import FIRST_FIXED
from ledgermq.deploy.service import PYTHON_ADVICE
from ledgermq.tooling.command_line import tell
from ledgermq.tooling.errors import CommandError

from . import installer
from .installer import LINK, PROBE, REPLY
from .standalone import Standalone

# The longest call compiles the C extensions.
_CALL_S, _BEAT_S, _CLOSE_S = 1800, 5, 20
_PROMPT: Final = "ledgermq-password:"
_PYTHONS: Final = f"{LINK}/bin/python /usr/bin/python3.1[4-9] /usr/local/bin/python3.1[4-9] python3"
_LOADER: Final = (
    f'import json, sys; print("\\n{REPLY}[]", flush=True); exec(json.loads(sys.stdin.readline()))'
)
_RUN: Final = (
    f'run() {{ "$1" -I -c {shlex.quote(PROBE)} 2>/dev/null'
    f' && exec "$1" -I -c {shlex.quote(_LOADER)}; }}'
)
_MISSING: Final = (
    "It has no Python 3.14 or newer outside the home folders, which the services cannot see. Put a"
    " standalone Python into the folder of --package (docs/deploy.md), or install"
    f" one. {PYTHON_ADVICE}"
)
_PAUSES: Final = f"import sys; sys.exit(sys.version_info >= {FIRST_FIXED})"
# The replacement of a Python that pauses servers must take the same wheels, and build no less.
_IS_BETTER: Final = (
    "import ensurepip, os, sys, sysconfig;"
    f" sys.exit(not {FIRST_FIXED} <= sys.version_info < (3, 15)"
    ' or not os.path.exists(sysconfig.get_path("include") + "/Python.h"))'
)
_AS_ROOT: Final = "; ".join((
    _RUN, 'passes() { "$1" -I -c "$2" 2>/dev/null; }',
    f'run_better() {{ for q in {_PYTHONS}; do passes "$q" {shlex.quote(_IS_BETTER)} && run "$q"',
    "done; }",
    f'for p in {_PYTHONS}; do passes "$p" {shlex.quote(PROBE)} || continue',
    f'passes "$p" {shlex.quote(_PAUSES)} && run_better', 'run "$p"', "done",
    f"echo {shlex.quote(_MISSING)} >&2",
))  # fmt: skip
# The reply by which a machine asks for the standalone Python, which follows its size in bytes.
_SEND: Final = "python"
_UNPACK: Final = "; ".join((
    _RUN, 'run "$1/bin/python3"', "umask 022", 'mkdir -p "${1%/*}"',
    'new=$(mktemp -d "${1%/*}/.ledgermq-upload-XXXXXX") || exit',
    """trap 'rm -rf "$new"' EXIT""", "trap exit HUP PIPE TERM",
    f"printf '\\n{REPLY}{_SEND}\\n'", "read -r size",
    'head -c "$size" | tar -xzC "$new" --no-same-owner --strip-components=1'
    f' && chmod -R a+rX,go-w "$new" && "$new/bin/python3" -I -c {shlex.quote(PROBE)}'
    ' && sync -f "$new" && rm -rf "$1" && mv -T "$new" "$1" && run "$1/bin/python3"',
    'echo "The Python of --package does not run from $1. It must be 3.14 or newer, for this system'
    ' and CPU, and the machine needs tar and gzip." >&2',
))  # fmt: skip
_LOGIN: Final = f'if [ "$(id -u)" = 0 ]; then exec "$@"; else exec sudo -S -p {_PROMPT} -- "$@"; fi'
_SSH: Final = ("ssh", "-T", "-o", "ServerAliveInterval=10")
# The time to connect through a proxy includes the login there, perhaps with a passphrase.
_CONNECT_S, _THROUGH_PROXY_S = 10, 180


class LostError(CommandError):
    """The connection has ended, or could not be made."""


class UnreachableError(LostError):
    """ssh has not reached the machine."""


class Password:
    """The password for sudo, which is asked for once if it fits all machines."""

    def __init__(self) -> None:
        self._text: str | None = None

    def get(self, host: str, *, was_refused: bool) -> str:
        """Return it; raises CommandError if nobody can type it."""
        if self._text is None or was_refused:
            try:
                self._text = getpass.getpass(f"Password for sudo on {host}: ")
            except EOFError as e:
                raise CommandError(
                    f"sudo on {host} needs a password. Run this command in a terminal, or log in"
                    " as a user whose sudo needs none."
                ) from e
        return self._text


def _connect_limit(host: str) -> list[str]:
    """Return the options that make ssh give up a silent machine, unless the user has a limit."""
    shown = b""
    with suppress(subprocess.TimeoutExpired):
        shown = subprocess.run(
            ["ssh", "-G", "--", host], stdin=subprocess.DEVNULL, capture_output=True, check=False,
            timeout=_CONNECT_S,
        ).stdout  # fmt: skip
    if re.search(rb"(?m)^connecttimeout [1-9]", shown):
        return []
    has_proxy = re.search(rb"(?m)^proxy(jump|command) ", shown)
    return ["-o", f"ConnectTimeout={_THROUGH_PROXY_S if has_proxy else _CONNECT_S}"]


class Link:
    """The connection to a machine, with its own Python unless one is given; `open` it first."""

    def __init__(self, host: str, python: Standalone | None = None) -> None:
        self.host, self._python = host, python
        # Replies and prompts; None marks the end of an output.
        self._lines: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        self._writing, self._is_closed = threading.Lock(), threading.Event()
        script = [_UNPACK, "sh", str(LINK.with_name(python.name))] if python else [_AS_ROOT]
        remote = shlex.join(["sh", "-c", _LOGIN, "sh", "sh", "-c", *script])
        try:
            self._ssh = subprocess.Popen(
                [*_SSH, *_connect_limit(host), "--", host, remote],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
            )  # fmt: skip
        except OSError as e:
            raise CommandError(f"Cannot run ssh: {e.strerror}. Install OpenSSH's client.") from e
        self._errors = threading.Thread(target=self._read, args=[self._ssh.stderr], daemon=True)
        self._errors.start()
        threading.Thread(target=self._read, args=[self._ssh.stdout], daemon=True).start()

    def open(self, password: Password) -> None:
        """Become root, and start the installer.

        Raises:
            UnreachableError: ssh has failed.
            CommandError: sudo or Python has.
        """
        was_asked = False
        try:
            while (line := self._next()) == _PROMPT:
                self._write(password.get(self.host, was_refused=was_asked))
                was_asked = True
            if line == _SEND and self._python:
                tell(f"Copying {self._python.path.name} to {self.host} ...")
                self._write(str(len(self._python.archive)), self._python.archive)
                self._next()
        except LostError as e:
            if self._ssh.wait() == 255:
                raise UnreachableError(f"ssh cannot reach {self.host}.") from e
            raise CommandError(f"Cannot run Python as root on {self.host}; see above.") from e
        self._write(json.dumps(Path(installer.__file__).read_text()))
        threading.Thread(target=self._beat, daemon=True).start()

    def call[**P, R](self, function: Callable[P, R], *arguments: P.args, **_: P.kwargs) -> R:
        """Run a function of `installer`, `on_machine` or `watch` there, with positional arguments.

        Raises:
            CommandError: it has failed; the text begins with the host.
        """
        module = function.__module__.rpartition(".")[2]
        self._write(msgspec.json.encode([module, function.__name__, arguments]).decode())
        error, result = msgspec.json.decode(self._next())
        if error:
            raise CommandError(f"{self.host}: {error}")
        return cast("R", msgspec.convert(result, get_type_hints(function)["return"]))

    def close(self) -> None:
        """End the connection, and with it the machine's lock."""
        self._is_closed.set()
        assert self._ssh.stdin
        with suppress(OSError, subprocess.TimeoutExpired):
            self._ssh.stdin.close()
            self._ssh.wait(_CLOSE_S)
        self._ssh.kill()
        self._ssh.wait()

    def _next(self) -> str:
        with suppress(queue.Empty):
            if (line := self._lines.get(timeout=_CALL_S)) is not None:
                return line
        self._lines.put(None)
        self._errors.join(1)  # It prints the cause.
        raise LostError(
            f"The connection to {self.host} has ended. Run the same command again to continue."
        )

    def _write(self, line: str, data: bytes = b"") -> None:
        assert self._ssh.stdin
        with self._writing, suppress(OSError, ValueError):  # `_next` reports the end
            self._ssh.stdin.write(f"{line}\n".encode() + data)
            self._ssh.stdin.flush()

    def _beat(self) -> None:
        while not self._is_closed.wait(_BEAT_S):
            self._write("")

    def _read(self, output: IO[bytes]) -> None:
        prompt, rest = _PROMPT.encode(), b""
        with output:
            while chunk := os.read(output.fileno(), 1 << 16):
                *lines, rest = (rest + chunk).replace(prompt, b"\n%b\n" % prompt).split(b"\n")
                for line in (each.decode(errors="replace").strip() for each in lines):
                    if line == _PROMPT or line.startswith(REPLY):
                        self._lines.put(line.removeprefix(REPLY))
                    elif line:
                        tell(f"{self.host}: {line}")
        if output is self._ssh.stdout:
            self._lines.put(None)
