"""Compares the counts of two versions. Pure."""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from . import ROLES

MAX_GROWTH = 1.03


class Count(NamedTuple):
    """The cost of one message on a path.

    Attributes:
        instructions: by role.
        functions: the bytecodes by role and function.
    """

    instructions: Mapping[str, float]
    functions: Mapping[str, Mapping[str, float]]
    fsyncs: float


Counts = Mapping[str, Count]


def roles_of(path: str) -> list[str]:
    """Return the roles that count: the gRPC client is not ours, and the proxy may be idle."""
    omitted = "client" if path.startswith("grpc") else "" if path == "idle" else "proxy"
    return [role for role in ROLES if role != omitted]


def total(path: str, counts: Counts) -> float:
    """Return the instructions of all processes together."""
    return sum(counts[path].instructions[role] for role in roles_of(path))


def table(old: Counts, new: Counts) -> Iterator[str]:
    """Yield the lines of a table with the new instructions and their ratios to the old ones."""

    def cell(before: float, now: float) -> str:
        return f"{now:13,.0f} {now / before:5.3f}" if before and now else " " * 19

    shown = ROLES[:-1]
    yield " " * 18 + "".join(f"{title:>19}" for title in (*shown, "all")) + "  fsyncs"
    for path, count in new.items():
        cells = (
            cell(old[path].instructions[role], count.instructions[role] * (role in roles_of(path)))
            for role in shown
        )
        together = cell(total(path, old), total(path, new))
        yield f"{path:18}{''.join(cells)}{together}{count.fsyncs:8.3f}"


def grown_functions(old: Counts, new: Counts, top: int) -> Iterator[str]:
    """Yield a line for each role whose functions have grown by 0.5 % of its bytecodes."""
    for path, count in new.items():
        for role in roles_of(path):
            before, now = old[path].functions[role], count.functions[role]
            least = sum(now.values()) * 0.005 + 1
            changes = sorted(((now[f] - before.get(f, 0), f) for f in now), reverse=True)
            if grown := [f"{f} +{more:,.0f}" for more, f in changes[:top] if more > least]:
                yield f"{path}, {role}, bytecodes: {'; '.join(grown)}"


def unexplained(old: Counts, new: Counts, changelog: str) -> Iterator[str]:
    """Yield an error for each path that has grown by more than the newest section allows."""
    newest = "".join(changelog.split("\n## ")[1:2])
    for path in new:
        named = re.search(rf"(\d+) ?% more instructions \(`{path}`\)", newest)
        ratio = total(path, new) / total(path, old)
        if ratio > max(MAX_GROWTH, 1 + int(named[1]) / 100 if named else 0):
            yield (
                f"The path {path} takes {ratio - 1:.1%} more instructions. Make it cheaper, or name"
                " the cost in the newest section of CHANGELOG.md:"
                f' "N% more instructions (`{path}`)"'
            )
