"""Several runs, and the minimums that they must reach together."""

import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from ledgermq.local.chaos.catalogue.faults import KINDS
from ledgermq.tooling.report.record import RunRecord
from tests.support.tracebacks import ServerLogs, unexpected

from .grpc_field import Setup
from .run import Plan, run

# The odd seed has a group of five, which some partitions need.
SEEDS = (0xC4A06, 0xC4A07)
FAULTS = 34
GRPC_FAULTS = 16
# Low enough for slow machines.
LEAST_FAULTS, LEAST_ACKNOWLEDGED = 60, 10_000
# The only traceback that a broker may log.
_DISK_FAULT = "this node stops: .*(Read-only file system|No space left)"


def plan_of(
    seed: int,
    faults: int = FAULTS,
    kinds: tuple[str, ...] | None = None,
    out: Path | None = None,
    *,
    grpc: bool = False,
) -> Plan:
    """Return the plan of a seed."""
    history_to = out and out / f"history-{seed:#x}.pickle"
    brokers = 5 if seed % 2 else 3
    setup, least = Setup.of(seed) if grpc else None, LEAST_ACKNOWLEDGED // 2
    return Plan(seed, faults, brokers, least, kinds=kinds, history_to=history_to, grpc=setup)


def carry_out(plans: Iterable[Plan], tell: Callable[[str], None]) -> list[RunRecord]:
    """Execute plans one after the other."""
    records = []
    for plan in plans:
        tell(
            f"seed {plan.seed:#x}, {plan.brokers} brokers" + (f", {plan.grpc}" if plan.grpc else "")
        )
        with tempfile.TemporaryDirectory(prefix="chaos-") as folder:
            records.append(run(plan, Path(folder), tell))
            tracebacks = ServerLogs(Path(folder)).new_tracebacks()
            records[-1].violations += unexpected(tracebacks, [_DISK_FAULT])
    return records


def violations(records: Sequence[RunRecord]) -> list[str]:
    """Return the violations of all runs."""
    return [f"{r.seed:#x}: {v}" for r in records for v in r.violations]


def breaches(
    records: Sequence[RunRecord],
    faults: int = LEAST_FAULTS,
    acknowledged: int = LEAST_ACKNOWLEDGED,
    kinds: Iterable[str] = KINDS,
) -> list[str]:
    """Return the violations and missed minimums of some runs."""
    found = violations(records)
    injected = [f.kind for r in records for f in r.faults]
    if len(injected) < faults:
        found.append(f"only {len(injected)} faults of {faults}")
    known = {*injected, *(kind for r in records for kind in r.impossible)}
    found += [f"no fault of the kind {kind!r}" for kind in kinds if kind not in known]
    count = sum(len(r.answers_ns) for r in records)
    if count < acknowledged:
        found.append(f"only {count:,} messages acknowledged of {acknowledged:,}")
    return found
