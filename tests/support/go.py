"""Builds Go programs for tests and benchmarks and caches them."""

import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from tests.interop.jvm import locked

BUILD_TIMEOUT_S = 900


class GoMissingError(Exception):
    """Go is missing or a build failed; the text has the next step."""


def cache() -> Path:
    """Return the cache: folder `go` in `$LEDGERMQ_CACHE` or `~/.cache/ledgermq`."""
    root = os.environ.get("LEDGERMQ_CACHE")
    return (Path(root) if root else Path.home() / ".cache" / "ledgermq") / "go"


def install(module: str, version: str, program: str) -> Path:
    """Download and build a published program with the settings of Go (GOPROXY and so on).

    Args:
        module: argument of `go install`, without the version.
        version: tag of the module.
        program: name of the built file: the last part of the module that is not a version.

    Returns:
        Path of the program.

    Raises:
        GoMissingError: Go is missing, or the module could not be downloaded or built.
    """

    def build(out: Path) -> None:
        go(["install", f"{module}@{version}"], GOBIN=str(out.parent))

    return built(f"{module.split('/')[2]}-{version}", program, build)


def build(folder: Path, program: str, mod: str = "go.mod", tags: str = "") -> Path:
    """Build a program of this repository, unless the cache has a build of the same sources.

    Args:
        folder: folder of the sources.
        program: name of the built file.
        mod: file in `folder` with the required modules and their versions.
        tags: build tags.

    Returns:
        Path of the program.

    Raises:
        GoMissingError: Go is missing, or the build failed; the text has the compiler's output.
    """
    programs = [p for p in folder.glob("*.go") if not p.name.endswith("_test.go")]
    version = subprocess.run([go_tool(), "version"], check=True, capture_output=True).stdout
    sources = [
        part
        for p in sorted([folder / mod, *programs])
        for part in (p.name.encode(), p.read_bytes())
    ]
    digest = hashlib.sha256(b"\0".join([version + tags.encode(), *sources])).hexdigest()[:16]
    arguments = ["build", f"-modfile={mod}", f"-tags={tags}", "-o"]
    return built(f"{program}-{digest}", program, lambda out: go([*arguments, out], cwd=folder))


def built(name: str, program: str, build: Callable[[Path], None]) -> Path:
    """Return `program` from folder `name` of the cache; build it if missing. Process-safe."""
    folder = cache() / name
    with locked(folder):
        if not folder.exists():
            part = folder.with_name(f"{name}.part")
            shutil.rmtree(part, ignore_errors=True)
            part.mkdir()
            build(part / program)
            part.rename(folder)
    return folder / program


def go(arguments: list[str | Path], cwd: Path | None = None, **env: str) -> None:
    """Run Go with additional environment variables.

    Raises:
        GoMissingError: it failed; the text has the compiler's output.
    """
    done = subprocess.run(
        [go_tool(), *arguments],
        cwd=cwd,
        env={**os.environ, "CGO_ENABLED": "0", **env},
        check=False,
        capture_output=True,
        text=True,
        timeout=BUILD_TIMEOUT_S,
    )
    if done.returncode:
        what = " ".join(map(str, arguments))
        raise GoMissingError(
            f"`go {what}` failed with status {done.returncode}. If it could not fetch a module,"
            f" check the network and `go env GOPROXY`:\n{done.stderr[-3000:]}"
        )


def go_tool() -> str:
    """Return the path of `go`; raise GoMissingError if it is missing."""
    found = shutil.which("go") or shutil.which("/usr/local/go/bin/go")
    if found is None:
        raise GoMissingError(
            "`go` is not on the PATH; install Go 1.27, or 1.22 with GOTOOLCHAIN=auto, for example"
            " `apt install golang-go` or the archive from https://go.dev/dl/"
        )
    return found
