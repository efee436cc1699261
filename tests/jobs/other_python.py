"""Runs the README's tests and `smoke` with another Python, in a copy of the checkout.

The copy is needed because `test.sh` replaces the compiled modules beside the sources.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from .job import EXIT_NOT_RUN

_VERSION = "import sys; print(sys.version)"


def _copy_checkout(folder: Path) -> None:
    """Clone the history, which some tests read, and add the files with their present contents."""
    subprocess.run(
        ["git", "clone", "--quiet", "--shared", "--no-checkout", ".", folder], check=True
    )
    subprocess.run(["git", "reset", "--quiet"], cwd=folder, check=True)
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in filter(os.path.lexists, subprocess.check_output(listing, text=True).split("\0")):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(name, folder / name, follow_symlinks=False)


def main(python: str) -> int:
    wanted = subprocess.run([python, "-c", _VERSION], capture_output=True, check=False)
    if wanted.returncode or not shutil.which(os.environ.get("CHROMIUM", "chromium")):
        print(f"needs {python} and Chromium")
        return EXIT_NOT_RUN
    with tempfile.TemporaryDirectory(prefix="ledgermq-python-") as name:
        _copy_checkout(folder := Path(name))
        own = {"LEDGERMQ_VENV", "LEDGERMQ_PURE", "PYTHONPATH"}
        env = {key: value for key, value in os.environ.items() if key not in own}
        env |= {"PYTHON": python, "LEDGERMQ_COMPILE": "1"}
        codes = [
            subprocess.call(["./test.sh", command], cwd=folder, env=env)
            for command in ("first", "smoke")
        ]
        # The scripts fall back to another Python or to pure Python, which would prove nothing.
        used = folder / ".venv/bin/python"
        assert subprocess.check_output([used, "-c", _VERSION]) == wanted.stdout
        version = [str(used), "-m", "ledgermq.broker", "--version"]
        print(build := subprocess.check_output(version, cwd=folder, env=env, text=True).strip())
        assert build.endswith(", compiled")
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
