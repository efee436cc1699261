"""Versions of all measured programs and tools."""

import platform
import shutil
import subprocess
from functools import cache

from ledgermq import __version__

from .programs import ROOT
from .tools import NATS_VERSION, ROCKETMQ_VERSION

_TIMEOUT_S = 10.0


@cache
def versions() -> dict[str, str]:
    """Return the versions by name, without programs that are not installed."""
    commit = _first_line("git", "describe", "--always", "--dirty")
    found = {
        "ledgermq": f"{__version__} {commit}".strip(),
        "python": platform.python_version(),
        "go": _first_line("go", "version"),
        "java": _first_line("java", "-version"),
        "rocketmq": ROCKETMQ_VERSION,
        "nats-server": NATS_VERSION,
    }
    return {name: version for name, version in found.items() if version}


def _first_line(*argv: str) -> str:
    """Return the first line of a program's output, or "" if it is not installed."""
    if shutil.which(argv[0]) is None:
        return ""
    done = subprocess.run(
        argv, cwd=ROOT, check=False, capture_output=True, text=True, timeout=_TIMEOUT_S
    )
    lines = (done.stdout or done.stderr).strip().splitlines()
    return lines[0].strip() if lines and not done.returncode else ""
