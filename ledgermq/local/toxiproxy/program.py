"""Finds the program toxiproxy-server, or builds it for fast-try.sh."""

import os
import platform
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from pathlib import Path
from string import digits

from ledgermq.local.errors import TrialError

from .api import HOST, Api

SERVER = "toxiproxy-server"
MODULE, VERSION = "github.com/Shopify/toxiproxy/v2/cmd/server", "v2.12.0"
# Otherwise the server logs each attempt to reach a dead node, many times a second.
QUIET = {"LOG_LEVEL": "fatal"}
# fast-try.sh names a folder in this variable. Without it nothing is downloaded.
_BUILD_IN = "LEDGERMQ_TOXIPROXY_FOLDER"
# Where Go's own installer puts it; that folder is often not on the PATH.
_GO_FOLDER = "/usr/local/go/bin"
_CONDAS = ("micromamba", "mamba", "conda")
_BUILD_S = 600
_DOWNLOADS = f"https://github.com/Shopify/toxiproxy/releases/download/{VERSION}"
_CPUS = {"x86_64": "amd64", "aarch64": "arm64"}


def find_toxiproxy(named: Path | None, tell: Callable[[str], None], *, may_build: bool) -> Path:
    """Return the program: the named one, that on the PATH, or a build in this environment.

    Raises:
        TrialError: one line says what network faults lack.
    """
    if found := named or shutil.which(SERVER):
        return Path(found).absolute()
    folder = os.environ.get(_BUILD_IN)
    program = Path(folder or f"{sys.prefix}/toxiproxy").absolute() / f"{SERVER}-{VERSION}"
    why = "it is not on the PATH"
    if not program.exists() and may_build and folder:
        try:
            _build(program, tell)
        except (OSError, subprocess.TimeoutExpired, TrialError) as e:
            why = f"its build failed: {e}"
    if not program.exists():
        raise TrialError(
            f"Network faults need {SERVER}, but {why}. Install it: {_install_command(program)}"
        )
    return program


def command_line(program: Path, api: Api, config: Path) -> list[str]:
    """Return the command of a server that listens on loopback, with the proxies of a file."""
    return [str(program), "-host", HOST, "-port", str(api.port), "-config", str(config)]


def _install_command(program: Path) -> str:
    """Return the command line after which `find_toxiproxy` finds the server."""
    if (system := sys.platform.rstrip(digits)) == "darwin":
        return "brew install toxiproxy"
    path, cpu = shlex.quote(str(program)), platform.machine()
    url = f"{_DOWNLOADS}/{SERVER}-{system}-{_CPUS.get(cpu, cpu)}"
    return f"curl -fL --create-dirs -o {path} {url} && chmod +x {path}"


def _build(program: Path, tell: Callable[[str], None]) -> None:
    """Build with the installed Go. If that fails, as an old one does, use that of conda-forge."""
    go = shutil.which("go") or shutil.which("go", path=_GO_FOLDER)
    conda = next(filter(None, map(shutil.which, _CONDAS)), None)
    if not go and not conda:
        raise TrialError("it needs Go or conda")
    program.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=program.parent) as part:

        def install(go: str) -> None:
            _run([go, "install", f"{MODULE}@{VERSION}"], {"GOBIN": part, "CGO_ENABLED": "0"})
            Path(part, "server").rename(program)

        if go:
            tell(f"Building {SERVER} {VERSION} with {go}, once (1 to 3 minutes) ...")
            with suppress(TrialError) if conda else nullcontext():
                install(go)
        if conda and not program.exists():
            tell(f"Building {SERVER} {VERSION} with Go from conda-forge, once (1 to 3 minutes) ...")
            channel = ["--override-channels", "--channel", "conda-forge"]
            _run([conda, "create", "--yes", "--prefix", f"{part}/go", *channel, "go-nocgo"], {})
            install(f"{part}/go/bin/go")


def _run(command: list[str], variables: Mapping[str, str]) -> None:
    done = subprocess.run(
        command, env={**os.environ, **variables}, stdin=subprocess.DEVNULL, capture_output=True,
        text=True, errors="replace", timeout=_BUILD_S, check=False,
    )  # fmt: skip
    if done.returncode:
        last = (done.stderr or done.stdout).strip().rpartition("\n")[2].rstrip(".")
        raise TrialError(f"`{' '.join(command)}`: {last}")
