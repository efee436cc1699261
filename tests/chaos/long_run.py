"""The long run: many seeds, then enough leader failures for a distribution of the outages."""

import tempfile
from collections.abc import Callable
from itertools import count
from pathlib import Path

from ledgermq.tooling.report.figures import Outages, outages_by_kind
from ledgermq.tooling.report.record import RunRecord
from tests.support.tracebacks import ServerLogs

from . import disk_stalls, suite
from .drills import KILL, STOP, drill

FAULTS, FAULTS_A_RUN = 500, 50
TRIALS, LEAST_TRIALS = 100, 30
FIRST_SEED = 0x10000
# Limits of the outage that our own client sees.
KILL_P50_MS, KILL_P99_MS, STOP_P50_MS, STOP_MAX_MS = 600, 2000, 75, 150


def carry_out(
    faults: int, trials: int, tell: Callable[[str], None], out: Path
) -> tuple[list[RunRecord], list[str]]:
    """Run everything; return the records, the violations and exceeded limits."""
    records: list[RunRecord] = []
    seeds = count(FIRST_SEED)
    while sum(len(r.faults) for r in records) < faults:
        plan = suite.plan_of(next(seeds), FAULTS_A_RUN, out=out)
        records += suite.carry_out([plan], tell)
    breaches = suite.breaches(records, faults, 0) if faults else []
    for kind in (KILL, STOP):
        with (
            tempfile.TemporaryDirectory(prefix="drill-") as folder,
            disk_stalls.watching() as stalls,
        ):
            record = drill(kind, trials, Path(folder), tell)
            record.violations += ServerLogs(Path(folder)).new_tracebacks()
        records.append(record)
        breaches += suite.violations([record])
        [outages] = outages_by_kind([record])
        [without_stalls] = outages_by_kind([disk_stalls.without(stalls, record)])
        for name, found in ((kind, outages), ("without stalls of the disk", without_stalls)):
            tell(f"{name}, ms: {' '.join(f'{ms:.0f}' for ms in found.samples_ms)}")
        breaches += _too_long(outages)
    return records, breaches


def _too_long(outages: Outages) -> list[str]:
    """Compare outages with their limits if there are enough samples for a distribution."""
    if outages.count < LEAST_TRIALS:
        return []
    limits = {
        KILL: {"median": (outages.p50_ms, KILL_P50_MS), "p99": (outages.p99_ms, KILL_P99_MS)},
        STOP: {"median": (outages.p50_ms, STOP_P50_MS), "longest": (outages.max_ms, STOP_MAX_MS)},
    }
    return [
        f"{outages.kind}: {name} {found:.0f} ms, not below {most}"
        for name, (found, most) in limits[outages.kind].items()
        if found >= most
    ]
