"""Measures the CPU time of the containers' probes at a real broker group, within one run.

    python -m bench.counts.probes

A share includes what the probe costs the other servers. The exit status is 1 if the probes of the
chart or of the image take 1 % of a core for each broker. It needs Linux.
"""

import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import click

from ledgermq.local import Cluster, on_free_ports
from ledgermq.process.probes import FOLDER_VARIABLE
from tests.support.cluster import ROOT

from .starts import environment_for

_GOAL = 0.01
_ROUNDS, _PAUSE_S = 10, 0.6
# The default periods of the chart's readiness and liveness probes, and of the image's health check.
_READY_S, _ALIVE_S, _HEALTH_S = 10, 30, 30


def _cpu_s(pids: list[int]) -> float:
    """Return the CPU time of the servers, of this process, and of its ended children."""
    threads = [path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    servers_s = sum(int(path.read_text().split()[0]) for path in threads) / 1e9
    return servers_s + time.process_time() + children.ru_utime + children.ru_stime


def _cost_s(pids: list[int], probe: Callable[[], object]) -> float:
    """Return the CPU time of one probe, with the idle work during it and the pause after it."""
    probe()
    before_s = _cpu_s(pids)
    for _ in range(_ROUNDS):
        time.sleep(_PAUSE_S)
        probe()
    return (_cpu_s(pids) - before_s) / _ROUNDS


def _get(port: int, path: str) -> None:
    with closing(HTTPConnection("127.0.0.1", port, timeout=10)) as server:
        server.request("GET", path)
        if (status := server.getresponse().status) != 200:
            raise click.ClickException(f"GET {path} has returned {status}.")


@click.command(help=__doc__)
def main() -> None:
    """Probe a follower, which also asks its leader."""
    with tempfile.TemporaryDirectory() as temporary:
        os.environ[FOLDER_VARIABLE] = temporary
        folder = Path(temporary)
        with Cluster(on_free_ports(folder / "cluster")) as cluster:
            leader = cluster.wait_for_leader()
            follower = next(node for node in cluster.brokers if node != leader)
            env = environment_for(cluster, [follower])
            env |= {FOLDER_VARIABLE: temporary, "PYTHONPATH": str(ROOT)}
            [own] = folder.glob(f"ledgermq-probe-{cluster.pid(follower)}-*")
            for file in set(folder.glob("ledgermq-probe-*")) - {own}:
                file.unlink()
            get = partial(_get, int(own.name.rpartition("-")[2]))
            run = partial(subprocess.run, env=env, check=True, stdout=subprocess.DEVNULL)
            time.sleep(5)  # until the followers vote
            cost_s = partial(_cost_s, [*filter(None, map(cluster.pid, cluster.nodes))])
            idle_s = cost_s(lambda: None)
            ready_s, alive_s, health_s, command_s = (
                cost_s(probe) - idle_s
                for probe in (
                    partial(get, "/ready"),
                    partial(get, "/alive"),
                    partial(run, ["bash", ROOT / "deploy/container/healthcheck"]),
                    partial(run, [sys.executable, "-P", "-m", "ledgermq", "ready"]),
                )
            )
    chart, image = ready_s / _READY_S + alive_s / _ALIVE_S, health_s / _HEALTH_S
    click.echo(f"chart: {chart:.2%} of a core (/ready {ready_s:.3f} s, /alive {alive_s:.3f} s)")
    click.echo(f"image: {image:.2%} of a core ({health_s:.3f} s)")
    click.echo(f"ledgermq ready, for comparison: {command_s:.3f} s")
    if max(chart, image) >= _GOAL:
        raise click.ClickException(f"The probes must take under {_GOAL:.0%} of a core.")


if __name__ == "__main__":
    main()
