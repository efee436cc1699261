"""Cost of several nearly idle broker groups on this machine."""

import time
from pathlib import Path

from bench import proc
from bench.peers import groups
from bench.peers.ours import InstalledLauncher

from . import Point

_SETTLE_S = 3.0


def measure(folder: Path, sizes: list[int], seconds: float) -> list[Point]:
    """Measure each number of groups of three brokers with one name server."""
    points: list[Point] = []
    for count in sizes:
        points += _measure_one(folder / str(count), count, seconds)
    return points


def _measure_one(folder: Path, count: int, seconds: float) -> list[Point]:
    with groups.running(folder, count, InstalledLauncher()) as running:
        time.sleep(_SETTLE_S)
        pids = running.brokers
        with proc.usage(pids | {"name server": running.name_server_pid}) as used:
            time.sleep(seconds)
        memory = sum(proc.pss_bytes(pid) for pid in pids.values())
    busy = sum(used.cpu_s[name] for name in pids) / used.seconds
    at = f"{count} groups of three brokers, idle"
    return [
        Point("groups: share of a processor, all brokers", at, count, busy),
        Point("groups: MB of all brokers", at, count, memory / 1e6),
        Point(
            "groups: share of a processor, name server", at, count,
            used.cpu_s["name server"] / used.seconds,
        ),
    ]  # fmt: skip
