"""Builds deploy/container/Dockerfile and runs containers, without Docker's engine or a registry.

It needs root, and Debian's podman, buildah, runc, debootstrap, netavark, aardvark-dns, catatonit
and iptables. Images stay in the tests' cache; the machine's own containers are not visible there.
"""

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.jvm import cache_folder, locked
from tests.support.cluster import ROOT

BASE = "docker.io/library/debian:trixie-slim"
PYTHON = "docker.io/library/python:3.14-slim-trixie"
IMAGE = "docker.io/library/ledgermq:latest"
_PROGRAMS = ("podman", "buildah", "runc", "debootstrap", "iptables", "nsenter")
_FOLDER = cache_folder().with_name("containers")
# What the slim variant of Debian's image lacks.
_NOT_IN_BASE = (
    "usr/share/doc/*", "usr/share/info/*", "usr/share/locale/*", "usr/share/man/*",
    "var/cache/apt/*", "var/lib/apt/lists/*",
)  # fmt: skip
_SETTINGS = {
    "CONTAINERS_STORAGE_CONF": f"""[storage]
driver = "overlay"
graphroot = "{_FOLDER}/graph"
runroot = "{_FOLDER}/run"
""",
    "CONTAINERS_CONF": f"""[containers]
default_ulimits = []
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
[network]
network_backend = "netavark"
network_config_dir = "{_FOLDER}/networks"
""",
}
ENVIRONMENT = {"PATH": os.environ["PATH"]} | {name: str(_FOLDER / name) for name in _SETTINGS}


def run(*words: str | Path, timeout_s: float = 300) -> subprocess.CompletedProcess[str]:
    """Run Podman, Buildah or a program that starts them."""
    return subprocess.run(
        words, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True,
        timeout=timeout_s, check=False,
    )  # fmt: skip


def output(*words: str | Path, timeout_s: float = 300) -> str:
    """Like `run`, for a command that must succeed."""
    done = run(*words, timeout_s=timeout_s)
    assert done.returncode == 0, (done.stdout + done.stderr)[-5000:]
    return done.stdout


@functools.cache
def require_image() -> None:
    """Build `IMAGE` from the checkout; skip the test where Podman cannot run."""
    if sys.platform != "linux" or os.geteuid():
        pytest.skip("Podman needs Linux and root here")
    if missing := [name for name in _PROGRAMS if not shutil.which(name)]:
        pytest.skip(f"needs {', '.join(missing)}")
    with locked(_FOLDER):
        _FOLDER.mkdir(exist_ok=True)
        for name, text in _SETTINGS.items():
            (_FOLDER / name).write_text(text)
        _skip_unless("podman", "info")
        if run("podman", "image", "exists", BASE).returncode:
            _create_base()
        _skip_unless("podman", "run", "--rm", "--network=none", BASE, "true")
        if run("podman", "image", "exists", PYTHON).returncode:
            _create_python()
        build(ROOT, IMAGE)
        output("podman", "image", "prune", "--force", "--filter=until=168h")


def _skip_unless(*words: str) -> None:
    if (done := run(*words)).returncode:
        pytest.skip(f"Podman cannot run here: {done.stderr.strip()[-300:]}")


def _create_base() -> None:
    """Install the packages of Debian's image from a mirror."""
    root, archive = _FOLDER / "base", _FOLDER / "base.tar"
    shutil.rmtree(root, ignore_errors=True)
    output("debootstrap", "--variant=minbase", "trixie", root, timeout_s=900)
    output("tar", "-C", root, *(f"--exclude=./{p}" for p in _NOT_IN_BASE), "-cf", archive, ".")
    output("podman", "import", archive, BASE)
    shutil.rmtree(root)
    archive.unlink()


def _create_python() -> None:
    """Put this Python into /usr/local, where Python's image has its own."""
    if Path(sys.base_prefix) == Path("/usr"):
        pytest.skip(f"needs a Python in a folder of its own, or the image {PYTHON}")
    container = output("buildah", "from", "--pull-never", BASE).strip()
    output("buildah", "copy", container, Path(sys.base_prefix).resolve(), "/usr/local")
    path = "PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
    output("buildah", "config", "--env", path, container)
    output("buildah", "commit", "--rm", container, PYTHON, timeout_s=300)


def build(sources: Path, image: str) -> None:
    """Build the Dockerfile of these sources."""
    file = sources / "deploy/container/Dockerfile"
    # For a package index with a private CA. Only pip reads this file, and only during the build.
    ca = os.environ.get("PIP_CERT")
    pip = _FOLDER / "pip.conf"
    pip.write_text("[global]\ncert = /run/pip-ca.crt\n")
    trust = [f"--volume={ca}:/run/pip-ca.crt:ro", f"--volume={pip}:/etc/pip.conf:ro"] if ca else []
    output(
        "buildah", "build", "--isolation=chroot", "--pull-never", "--layers", "--format=docker",
        *trust, f"--ignorefile={file}.dockerignore", f"--tag={image}", f"--file={file}", sources,
        timeout_s=1800,
    )  # fmt: skip
