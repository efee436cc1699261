"""Counts the instructions of commands until their first request, beside those of the last release.

    python -m bench.counts.starts
    python -m bench.counts.starts "mqadmin brokerStatus -c RaftCluster"

The commands find a real local cluster. The exit status is 1 if a start has grown by over 3 %. It
needs Linux and valgrind.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

import click

from ledgermq.local import Cluster, Node, on_free_ports
from tests.support.cluster import ROOT
from tests.support.releases import RELEASES

from . import runs
from .report import MAX_GROWTH

STARTS = (
    "ledgermq ready",
    "ledgermq status",
    "ledgermq start",
    "ledgermq kill-leader",
    "mqadmin clusterList",
    "mqadmin topicList",
    "mqadmin updateTopic -c RaftCluster -t T",
    "mqadmin consumerProgress",
    "mqadmin sendMessage -t T -p hello",
    "mqadmin doctor",
)
# The libraries without which no command of mqadmin works; no start can cost less.
_LIBRARIES = "import asyncio, click, msgspec, os; os._exit(0)"
_MAINS = {"ledgermq": "ledgermq.local.cli", "mqadmin": "ledgermq.admin.mqadmin"}
# The process ends at its first connection, so none of these commands changes the cluster.
_UNTIL_CONNECT = """
import os, socket
socket.socket.connect = socket.socket.connect_ex = lambda *_: os._exit(0)
from {} import main
try:
    main()
finally:
    os._exit(1)
"""
_CACHEGRIND = "valgrind", "--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"
_TIMEOUT_S = 120


def instructions(code: str, words: list[str], env: dict[str, str]) -> int:
    """Count a run of Python; an earlier run writes the bytecode files."""
    command = sys.executable, "-P", "-c", code, *words
    for prefix in (), _CACHEGRIND:
        done = subprocess.run(
            [*prefix, *command],
            env=env,
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_S,
            check=False,
        )
        if done.returncode:
            raise click.ClickException(f"{words} has ended before a request: {done.stderr[-500:]}")
    return int(re.findall(r"I +refs: +([\d,]+)", done.stderr)[-1].replace(",", ""))


def environment_for(cluster: Cluster, nodes: Iterable[Node]) -> dict[str, str]:
    """Return an environment in which commands find this cluster, and only these servers."""
    folder = cluster.settings.folder
    for node in nodes:
        (folder / "proc" / str(cluster.pid(node))).mkdir(parents=True)
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "STORE_ROOT": str(folder),
        "LEDGERMQ_PROC": str(folder / "proc"),
        "NAMESRV_ADDR": cluster.settings.name_server,
        "PYTHONHASHSEED": "0",
        "PYTHONPYCACHEPREFIX": sys.pycache_prefix or str(folder / "bytecode"),
    }


@click.command(help=__doc__)
@click.option("--baseline", type=click.Path(exists=True), help="A checkout [default: last release]")
@click.argument("starts", nargs=-1)
def main(starts: tuple[str, ...], baseline: str | None) -> None:
    """Print a line for each command."""
    checkouts = baseline or runs.checkout_of(RELEASES[-1]), ROOT
    grown = []
    with tempfile.TemporaryDirectory() as folder, Cluster(on_free_ports(Path(folder))) as cluster:
        env = environment_for(cluster, cluster.nodes)
        click.echo("Millions of instructions before and now, and their ratio")
        least = instructions(_LIBRARIES, [], env)
        click.echo(f"{'Python with its libraries':42}{least / 1e6:7.0f}")
        for start in starts or STARTS:
            program, *words = start.split()
            code = _UNTIL_CONNECT.format(_MAINS[program])
            old, new = (instructions(code, words, env | {"PYTHONPATH": str(c)}) for c in checkouts)
            click.echo(f"{start:42}{old / 1e6:7.0f}{new / 1e6:7.0f}{new / old:7.2f}")
            grown += [start] if new > old * MAX_GROWTH else []
    if grown:
        raise click.ClickException(f"These starts have grown by over 3 %: {', '.join(grown)}")


if __name__ == "__main__":
    main()
