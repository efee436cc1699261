"""Finds the program toxiproxy-server, or builds it for fast-try.sh."""

import importlib.util
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from pathlib import Path

from ledgermq.local.errors import TrialError

SERVER = "toxiproxy-server"
MODULE, VERSION = "github.com/Shopify/toxiproxy/v2/cmd/server", "v2.12.0"
# fast-try.sh names a folder in this variable. Without it nothing is downloaded.
_BUILD_IN = "LEDGERMQ_TOXIPROXY_FOLDER"
# Where Go's own installer puts it; that folder is often not on the PATH.
_GO_FOLDER = "/usr/local/go/bin"
_CONDAS = ("micromamba", "mamba", "conda")
_BUILD_S = 600
_GET_SERVER = (
    f"{SERVER} on the PATH, or in --toxiproxy; download it from"
    " https://github.com/Shopify/toxiproxy/releases, or let `./fast-try.sh chaos` build it."
)


def find_toxiproxy(named: Path | None, tell: Callable[[str], None], *, may_build: bool) -> Path:
    """Return the program: the named one, that on the PATH, or a build.

    Raises:
        TrialError: one line says what network faults lack.
    """
    if sys.platform != "linux":
        raise TrialError("Network faults need Linux, for its loopback addresses.")
    if not importlib.util.find_spec("toxiproxy"):
        raise TrialError(
            "Network faults need the extra chaos: install ledgermq again, as '.[chaos]'. They also"
            f" need {_GET_SERVER}"
        )
    if found := named or shutil.which(SERVER):
        return Path(found).absolute()
    if not may_build or not (folder := os.environ.get(_BUILD_IN)):
        raise TrialError(f"Network faults need {_GET_SERVER}")
    program = Path(folder).absolute() / f"{SERVER}-{VERSION}"
    if not program.exists():
        try:
            _build(program, tell)
        except (OSError, subprocess.TimeoutExpired) as e:
            raise TrialError(f"Network faults need {SERVER}, whose build failed: {e}.") from e
    return program


def _build(program: Path, tell: Callable[[str], None]) -> None:
    """Build with the installed Go. If that fails, as an old one does, use that of conda-forge."""
    go = shutil.which("go") or shutil.which("go", path=_GO_FOLDER)
    conda = next(filter(None, map(shutil.which, _CONDAS)), None)
    if not go and not conda:
        raise TrialError(f"Network faults need {SERVER} on the PATH, or Go or conda to build it.")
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
        raise TrialError(f"Network faults need {SERVER}, but `{' '.join(command)}` failed: {last}.")
