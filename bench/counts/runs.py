"""Starts the counted process for a checkout, and collects its counts."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.interop.jvm import cache_folder, locked
from tests.support.releases import extract

from . import ROLES
from .report import Count

TOOLS = "cc", "valgrind", "unshare", "setarch", "ip"
_HERE = Path(__file__).parent
_TIMEOUT_S = 1800
# With these buffers and windows, the kernel delivers each write at once and whole.
_NETWORK = """set -e
ip link set lo up
for to in r w; do echo 4096 16000000 16000000 > /proc/sys/net/ipv4/tcp_${to}mem; done
ip route replace local 127.0.0.1 dev lo table local initcwnd 200 initrwnd 200 quickack 1
exec "$@"
"""
# With `rep movsb`, valgrind would count each byte of a large copy as an instruction.
_TUNABLES = ":".join(f"glibc.cpu.x86_rep_{op}_threshold=1000000000" for op in ("movsb", "stosb"))
_CALLGRIND = (
    "valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no",
    "--compress-pos=no", "--separate-recs=1", "--callgrind-out-file=dump",
)  # fmt: skip


def checkout_of(commit: str) -> Path:
    """Return a cached folder with the files of a commit and its C extensions."""
    folder = cache_folder() / f"ledgermq-{commit}-{sys.implementation.cache_tag}"
    with locked(folder):
        if not folder.exists():
            part = folder.with_name(f"{folder.name}.part")
            shutil.rmtree(part, ignore_errors=True)
            extract(commit, part)
            build = [sys.executable, "hatch_build.py"]
            subprocess.run(build, cwd=part, check=True, stdout=subprocess.DEVNULL)
            part.rename(folder)
    return folder


def collect(checkout: Path, names: Sequence[str], scale: float) -> dict[str, Count]:
    """Count the bytecodes and the instructions of these paths.

    Raises:
        subprocess.SubprocessError: the counted process has failed, and has printed the cause.
    """
    with tempfile.TemporaryDirectory(prefix="ledgermq-counts-") as temporary:
        shim, include = Path(temporary, "shim.so"), sysconfig.get_path("include")
        build = (
            "cc",
            "-std=c23",
            "-O1",
            "-shared",
            "-fPIC",
            f"-I{include}",
            _HERE / "shim.c",
            "-o",
            shim,
        )
        subprocess.run(build, check=True)
        traced, counted = (
            _run(checkout, shim, unit, scale, names) for unit in ("bytecodes", "instructions")
        )
        results = json.loads((traced / "result.json").read_text())
        dumps = dict(read_dump(path.read_text()) for path in counted.glob("dump.*"))
    return {
        name: Count(
            {role: dumps[name][role] / result["messages"] for role in ROLES},
            result["functions"],
            result["fsyncs"],
        )
        for name, result in results.items()
    }


def _run(checkout: Path, shim: Path, unit: str, scale: float, names: Sequence[str]) -> Path:
    """Run in a network namespace, with fixed addresses and hashes; return the run's folder."""
    folder = shim.with_name(unit)
    (folder / "path").mkdir(parents=True)
    # The length of a module's path changes the layout of the heap, and with it the counts.
    (folder / "path" / "ledgermq").symlink_to(checkout / "ledgermq")
    (folder / "path" / "bench").symlink_to(_HERE.parent)
    env = {
        "PATH": os.environ["PATH"], "HOME": folder, "PYTHONHASHSEED": 0, "LD_PRELOAD": shim,
        "PYTHONPATH": folder / "path", "GLIBC_TUNABLES": _TUNABLES,
    }  # fmt: skip
    command = (
        *("unshare", "-rn", "sh", "-c", _NETWORK, "sh", "setarch", "-R", "env", "-i"),
        *(f"{name}={value}" for name, value in env.items()),
        *(_CALLGRIND if unit == "instructions" else ()),
        *(sys.executable, "-P", "-m", f"{__package__}.counted", folder, unit, str(scale), *names),
    )
    subprocess.run([*map(str, command)], cwd=folder, check=True, timeout=_TIMEOUT_S)
    return folder


def read_dump(text: str) -> tuple[str, Counter[str]]:
    """Return the name of one of callgrind's dumps, and the inclusive cost of each role."""
    name, role, costs = "", "", Counter[str]()
    functions = {f"fn=role_{number}": role for number, role in enumerate(ROLES)}
    for line in text.splitlines():
        if line.startswith("desc: Trigger: Client Request: "):
            name = line.split()[-1]
        elif line.startswith("fn="):
            role = functions.get(line, "")
        elif role and line[:1].isdigit() and len(words := line.split()) > 1:
            costs[role] += int(words[1])
    return name, costs
