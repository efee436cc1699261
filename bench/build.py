"""Measures the CPU time that the C compiler needs for the C extensions, beside another commit.

    python -m bench.build
    python -m bench.build --baseline HEAD~1

The two builds take turns on one core, call by call, so other load slows both alike.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from tests.support.cluster import ROOT
from tests.support.releases import RELEASES, extract

_SOURCES = "ledgermq/compiled"
# Records the arguments of each call, and the user and system time of the compiler's processes.
_TIMED = """#!/bin/bash
exec 9>"${{0%/*}}/../turn" && flock 9
TIMEFORMAT="%U %S $*"
{{ time {compiler} "$@" 2>&3; }} 3>&2 2>>"$0.log"
"""


def _compiler_seconds(folder: Path) -> dict[str, float]:
    """Build the sources in a folder; return the compiler's CPU time for each module."""
    timed, compiler = folder / "cc", os.environ.get("CC") or sysconfig.get_config_var("CC")
    timed.write_text(_TIMED.format(compiler=compiler))
    timed.chmod(0o755)
    variables = os.environ | {"CC": str(timed), "PYTHON_CPU_COUNT": "1", "LC_ALL": "C"}
    build = sys.executable, "hatch_build.py"
    subprocess.run(build, cwd=folder, env=variables, check=True, stdout=subprocess.DEVNULL)
    seconds: dict[str, float] = {}
    for line in timed.with_suffix(".log").read_text().splitlines():
        user, system, arguments = line.split(maxsplit=2)
        name = found[1] if (found := re.search(r"/(_\w+)\.o\b", arguments)) else "header"
        seconds[name] = seconds.get(name, 0) + float(user) + float(system)
    return seconds


@click.command(help=__doc__)
@click.option("--baseline", default=RELEASES[-1], metavar="COMMIT", help="[default: last release]")
def main(baseline: str) -> None:
    """Build both versions in temporary folders, and print the times."""
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    with tempfile.TemporaryDirectory(prefix="ledgermq-build-") as temporary:
        folders = Path(temporary, "old"), Path(temporary, "new")
        extract(baseline, folders[0], "hatch_build.py", _SOURCES)
        shutil.copytree(ROOT / _SOURCES, folders[1] / _SOURCES)
        shutil.copy(ROOT / "hatch_build.py", folders[1])
        with ThreadPoolExecutor() as threads:
            old, new = threads.map(_compiler_seconds, folders)
    click.echo(f"{'CPU seconds':18}{baseline:>10}{'now':>10}")
    for name in sorted(old | new, key=lambda name: -new.get(name, 0)):
        click.echo(f"{name:18}{old.get(name, 0):10.2f}{new.get(name, 0):10.2f}")
    before, now = sum(old.values()), sum(new.values())
    click.echo(f"{'all':18}{before:10.2f}{now:10.2f}   ratio {now / before:.2f}")


if __name__ == "__main__":
    main()
