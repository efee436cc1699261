"""Runs groups of rows: starts their sides in turn and records all samples.

The result file is written after each start, so that an interrupted run keeps its samples.
"""

import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from . import bars, measures, proc, report, versions
from .commands import Commands
from .pairs import turns
from .peers import PeerError
from .programs import LoadError
from .progress import Progress
from .shapes import Group, Load
from .sides import Side
from .started import Bench

SCHEMA = 1
RESULT_FILE = "result.json"
# Time of a load in addition to its measured seconds: program start, creation of topics.
_OVERHEAD_S = 0.5
# The same for a fleet with many topics.
_MANY_TOPICS_S = 5.0
# Expected seconds of the other kinds of loads.
_KIND_S = {"failover": measures.OUTAGE_S, "start": 0.0, "memory": 20.0, "backlog": 4.0}
_QUICK_WARM_UP = 0.3
# Expected seconds of one fault of the kind "outages"; the average of the sides.
_FAULT_S = 25.0


@dataclass(frozen=True, slots=True)
class Options:
    """Length and number of measurements.

    Attributes:
        pairs: number of rounds; each gives one ratio per row.
        seconds: how long each send load is measured.
        quick: few and short measurements, only to check that everything runs.
        starts: if set, each side starts this often for all groups that can share a start, and the
            rounds are divided among these starts. Otherwise it starts for each round of each group.
        max_warm_up_s: limits the warm-up of each side.
    """

    pairs: int
    seconds: float
    quick: bool = False
    starts: int | None = None
    max_warm_up_s: float | None = None


@dataclass(frozen=True, slots=True)
class Start:
    """One start of one side, for some rounds of some groups."""

    side: str
    groups: Sequence[Group]
    rounds: range

    def steps(self) -> list[tuple[Group, Load, int]]:
        """Return each load with its round; a load runs all its rounds before the next one."""
        loads = [(group, load) for group in self.groups for load in group.loads_of(self.side)]
        return [(group, load, number) for group, load in loads for number in self.rounds]


def starts(groups: Sequence[Group], options: Options) -> Iterator[Start]:
    """Yield the starts in order; the sides take turns, A B A B."""
    shared = [group for group in groups if options.starts and group.shares_starts]
    count = min(options.starts or 0, options.pairs)
    sides = list(dict.fromkeys(side for group in shared for side in group.sides))
    for number, side in turns(sides, count):
        own = [group for group in shared if side in group.sides]
        yield Start(side, own, range(number, options.pairs, count))
    for group in groups:
        if group not in shared:
            for number, side in turns(group.sides, options.pairs):
                yield Start(side, [group], range(number, number + 1))


@dataclass
class Run:
    """One run with its results so far.

    Attributes:
        file: the result file.
        samples: one per finished load, as in the file.
        failures: failed loads and starts, with their errors.
    """

    groups: Sequence[Group]
    sides: Mapping[str, Side]
    options: Options
    commands: Commands
    file: Path
    samples: list[dict[str, Any]] = field(default_factory=list)
    failures: list[dict[str, Any]] = field(default_factory=list)
    date: str = field(default_factory=lambda: datetime.now(UTC).isoformat(timespec="seconds"))

    def go(self, progress: Progress) -> list[bars.Line]:
        """Run all groups; returns the lines of the table."""
        planned = list(starts(self.groups, self.options))
        for i, start in enumerate(planned, 1):
            names = ", ".join(group.name for group in start.groups)
            progress.say(f"start {i} of {len(planned)}: {self.sides[start.side].title} ({names})")
            self._run_start(start, progress)
            self.save()
            progress.done(self._start_s(start))
        return self.lines()

    def expected_s(self) -> float:
        """Estimate the seconds of the whole run."""
        return sum(map(self._start_s, starts(self.groups, self.options)))

    def lines(self) -> list[bars.Line]:
        """Return the lines of the table for the samples so far."""
        return bars.lines([row for g in self.groups for row in g.rows], self.samples)

    def save(self) -> None:
        """Write the result file atomically."""
        found = {
            "schema": SCHEMA,
            "date": self.date,
            "machine": proc.machine(),
            "versions": versions.versions(),
            "options": asdict(self.options),
            "sides": {name: self.sides[name].title for g in self.groups for name in g.sides},
            "rows": [bars.as_json(line) for line in self.lines()],
            "failures": self.failures,
            "samples": self.samples,
        }
        part = self.file.with_suffix(".part")
        part.write_text(json.dumps(found, indent=1) + "\n", "utf-8")
        part.replace(self.file)

    # --- helpers -------------------------------------------------------------------------------

    def _start_s(self, start: Start) -> float:
        loads_s = sum(self._load_s(load) for _, load, _ in start.steps())
        return self.sides[start.side].expected_start_s + self._warm_up_s(start) + loads_s

    def _load_s(self, load: Load) -> float:
        if load.kind == "outages":
            return load.count * _FAULT_S
        own = _KIND_S.get(load.kind)
        if own is not None:
            return own
        opening_s = _MANY_TOPICS_S if load.topics > 1 else 0.0
        return opening_s + self.options.seconds + self.commands.warm_up_s + _OVERHEAD_S

    def _warm_up_s(self, start: Start) -> float:
        """Return the warm-up; 0 if it would distort the measured start, outage or memory."""
        kinds = {load.kind for _, load, _ in start.steps()}
        if kinds <= {"failover", "outages", "start", "memory"}:
            return 0.0
        seconds = self.sides[start.side].warm_up_s * (_QUICK_WARM_UP if self.options.quick else 1)
        return min(seconds, self.options.max_warm_up_s or seconds)

    def _run_start(self, start: Start, progress: Progress) -> None:
        side = self.sides[start.side]
        folder = Path(tempfile.mkdtemp(prefix="ledgermq-bench-"))
        first = {"group": start.groups[0].name, "round": start.rounds[0], "side": start.side}
        failures_before = len(self.failures)
        try:
            with side.open(folder) as peer:
                bench = Bench(side, peer, folder, self.options.seconds, self.commands)
                if seconds := self._warm_up_s(start):
                    _warm_up(bench, seconds, progress)
                for group, load, number in start.steps():
                    key = first | {"group": group.name, "round": number, "load": load.name}
                    self._run_load(key, bench, load, progress)
        except (PeerError, LoadError, AssertionError, OSError) as e:
            self._fail(first | {"load": "start"}, e, progress)
        finally:
            if len(self.failures) > failures_before:
                name = f"failed-{first['group']}-{start.rounds[0] + 1}-{start.side}"
                keep_logs(folder, self.file.parent / name)
            shutil.rmtree(folder, ignore_errors=True)

    def _run_load(self, key: bars.Sample, bench: Bench, load: Load, progress: Progress) -> None:
        """Add a sample or a failure; `key` has its group, round, side and load."""
        begin, busy_before = time.monotonic(), os.getloadavg()[0]
        try:
            found = measures.measure(bench, load)
        except (PeerError, LoadError, AssertionError, OSError) as e:
            self._fail(key, e, progress)
            return
        self.samples.append(
            {
                **key,
                "values": {k: round(v, 4) for k, v in found.values.items()},
                "errors": found.errors,
                "took_s": round(time.monotonic() - begin, 2),
                "load_average_before": busy_before,
                "raw": found.raw,
            }
        )
        progress.say(f"  {load.name}: {shown(found.values)}{errors_shown(found.errors)}")

    def _fail(self, key: bars.Sample, error: Exception, progress: Progress) -> None:
        self.failures.append(key | {"error": f"{type(error).__name__}: {error}"})
        progress.say(f"  {key['load']} FAILED: {type(error).__name__}: {error}")


def _warm_up(bench: Bench, seconds: float, progress: Progress) -> None:
    """Run the side's warm-up loads, which share the time equally."""
    bench = replace(bench, seconds=seconds / len(bench.side.warm_up))
    for load in bench.side.warm_up:
        progress.say(f"  warm-up: {shown(measures.measure(bench, load).values)}")


def keep_logs(folder: Path, target: Path) -> None:
    """Copy the servers' logs, because their folder will be removed."""
    for log in folder.rglob("*.log"):
        if log.is_file():
            to = target / log.relative_to(folder)
            to.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(log, to)


_SHOWN = (
    "per_s", "p50_us", "p99_us", "gap_ms", "start_s", "pss_mb",
    "all_cpu_us", "load_cpu_us", "jit_cpu", "others_cpu", "pause_s",
)  # fmt: skip


def shown(values: dict[str, float]) -> str:
    """Format the most important values for the progress output."""
    return ", ".join(
        f"{name} {report.value(values[name], name)}" for name in _SHOWN if name in values
    )


def errors_shown(errors: dict[str, int]) -> str:
    """Format the errors, if there are any."""
    return f"; errors: {errors}" if errors else ""
