"""Runs the scenarios beside the load, and formats their rows."""

import json
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from bench import proc
from bench.programs import Program
from ledgermq.base.net.open_files import raise_file_limit
from ledgermq.remoting.bodies.route import TERM

from . import SIZES
from .scenarios import AT_EVERY_SIZE, SCENARIOS
from .site import MESSAGE_BYTES, WARM_UP_S, Site, started

Row = dict[str, Any]
HEAD = (
    "| Side | Size | Scenario | Publish, ms: p50, p99, p99.9, max | p99.9 : first row |"
    " End to end, p99.9 | Leader, cores | Others, cores | Notes |\n" + "|---" * 9 + "|"
)
_SHORTEST_S = 6
_START_S = 900
# The load ends by itself after this time, and the scenarios' own.
_LONGEST_S = 1800
# A message that has not arrived this long after its scenario counts as missing.
_PATIENCE_S = 60


def measure(
    side: str, size: str, names: Sequence[str], folder: Path, load: Path, rate: int, seconds: float
) -> Iterator[Row]:
    """Yield a row for each scenario that makes sense for this side and size."""
    raise_file_limit()
    topics, groups, connections, backlog, _ = SIZES[size]
    if side != "ledgermq":
        names = [name for name in names if name == "steady"]
    with started(side, SIZES[size], folder / f"{side}-{size}", load, seconds) as site:
        command = site.command(
            "crowd", topics=topics, groups=groups, connections=connections, size=MESSAGE_BYTES,
            rate=rate, seconds=_LONGEST_S + 2 * seconds, patience=_PATIENCE_S,
        )  # fmt: skip
        with Program(command) as crowd:
            crowd.await_word("ready", _START_S)
            time.sleep(WARM_UP_S.get(side, _SHORTEST_S) + connections / 500)
            for name in (name for name in names if backlog or name in AT_EVERY_SIZE):
                row = _window(site, crowd, name)
                yield {"side": side, "size": size, "scenario": name} | row


def _window(site: Site, crowd: Program, name: str) -> Row:
    steps = SCENARIOS[name](site)
    next(steps)
    term, end_s = _term(site), time.monotonic() + _SHORTEST_S
    with proc.usage({**site.peer.processes, "load": crowd.pid}) as used:
        crowd.proceed()
        own = next(steps)
        notes = dict(own or {})
        time.sleep(max(end_s - time.monotonic(), 0))
    crowd.proceed()
    row: Row = json.loads(crowd.next_line(_START_S))
    next(steps, None)
    cores = {name: round(cpu_s / used.seconds, 2) for name, cpu_s in used.cpu_s.items()}
    others_s = used.machine_cpu_s - sum(used.cpu_s.values())
    notes |= {"elections": _term(site) - term, "missing": row["missing"]}
    if row["resumed"]:
        notes["ms until 99 % of the consumers resume"] = row["resume_ms"][1]
    leader = site.peer.leader()
    notes["leader's MB"] = round(proc.pss_bytes(site.peer.processes[leader]) / 1e6)
    return row | {
        "cores": cores,
        "leader_cores": cores.get(leader, ""),
        "other_cores": round(others_s / used.seconds, 2),
        "notes": {what: value for what, value in notes.items() if value},
    }


def _term(site: Site) -> int:
    """Return the leader's term; 0 for a server that reports none."""
    return int(site.info().get(TERM, 0))


def line(row: Row, first: Row) -> str:
    """Format a row of the table."""
    cells = (
        row["side"], row["size"], row["scenario"], ", ".join(map(str, row["publish_ms"])),
        f"{row['publish_ms'][2] / first['publish_ms'][2]:.1f}", row["end_to_end_ms"][2],
        row["leader_cores"], row["other_cores"],
        ", ".join(f"{what}: {value}" for what, value in row["notes"].items()),
    )  # fmt: skip
    return f"| {' | '.join(map(str, cells))} |"
