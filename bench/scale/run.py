"""Runs all measurements of growth and formats their results."""

import asyncio
import json
import tempfile
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from bench import proc

from . import Point, archive, clients, groups, name_server, slope


@dataclass(frozen=True, slots=True)
class Sizes:
    """Sizes of the measured installations.

    Attributes:
        by_groups: numbers of groups at one name server.
        by_topics: numbers of topics in each group at one name server.
        clients: numbers of clients in one consumer group.
        groups: numbers of real groups on this machine.
        repeats: minimum number of each request.
        seconds: time for which idle groups are measured.
        archived: numbers of archived messages in each of 64 queues.
    """

    by_groups: list[int]
    by_topics: list[int]
    clients: list[int]
    groups: list[int]
    repeats: int
    seconds: float
    archived: list[int]


FULL = Sizes(
    [10, 100, 1000],
    [10, 100, 5000, 20_000],
    [10, 100, 1000],
    [1, 4, 10],
    3000,
    20.0,
    [1000, 10_000],
)
QUICK = Sizes([2, 4], [10, 20], [5, 20], [1, 2], 100, 2.0, [100])


def archive_points(sizes: Sizes) -> list[Point]:
    """Measure reads from an archive that grows."""
    with tempfile.TemporaryDirectory(prefix="ledgermq-scale-") as top:
        return archive.measure(Path(top), sizes.archived)


def all_points(sizes: Sizes, say: Callable[[str], object]) -> list[Point]:
    """Run the measurements of groups, topics and clients; `say` gets progress messages."""
    points: list[Point] = []
    with tempfile.TemporaryDirectory(prefix="ledgermq-scale-") as top:
        folder = Path(top)
        for part in ("name-server", "clients", "groups"):
            (folder / part).mkdir()
        for clients_count in sizes.clients:
            (folder / "clients" / str(clients_count)).mkdir()
        say("name server ...")
        points += asyncio.run(
            name_server.measure(
                folder / "name-server", sizes.by_groups, sizes.by_topics, sizes.repeats
            )
        )
        say("clients ...")
        points += asyncio.run(clients.measure(folder / "clients", sizes.clients, sizes.repeats))
        say("groups ...")
        points += groups.measure(folder / "groups", sizes.groups, sizes.seconds)
    return points


def as_json(points: list[Point]) -> str:
    """Encode the machine's description and all points."""
    found = {"machine": proc.machine(), "points": [asdict(point) for point in points]}
    return json.dumps(found, indent=2) + "\n"


def table(points: list[Point]) -> str:
    """Make a Markdown table with all points, and the slope after the last one of each quantity."""
    lines = ["| What | Where | Value |", "| --- | --- | ---: |"]
    for what in dict.fromkeys(point.what for point in points):
        same = [point for point in points if point.what == what]
        lines += [f"| {what} | {point.at} | {shown(point.value)} |" for point in same]
        if len({point.size for point in same}) > 1:
            lines.append(f"| {what} | each one more | {shown(slope(points, what))} |")
    return "\n".join(lines)


def shown(value: float) -> str:
    """Format a number with three significant digits."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
