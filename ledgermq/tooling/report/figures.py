"""Statistics of chaos runs: outages, leader changes and catch-up rates. No I/O."""

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from itertools import pairwise

from .record import FOR_PROGRAMS, OF_WORKERS, Fault, RunRecord

MS = 1_000_000
S = 1000 * MS
# An outage that begins within this time after the repair counts as caused by the fault.
RECOVERY_NS = 3 * S


@dataclass(frozen=True, slots=True)
class Outages:
    """Outages caused by one kind of fault: one time without acknowledgements per fault.

    Attributes:
        samples_ms: all outages, the shortest first.
    """

    kind: str
    count: int
    p50_ms: float
    p99_ms: float
    max_ms: float
    samples_ms: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class Figures:
    """Figures of one or more runs.

    Attributes:
        outages: by kind of fault, the largest median first.
        leader_changes: number of changes to another leader.
        calm_s: time before the first faults.
        calm_elections: number of lost leaders in this time.
        calm_elections_per_hour: None if there was no such time.
        catch_ups_mb_s: the rate of each catch-up; 1 MB is 10^6 bytes.
        catch_up_mb_s: median of these rates; None if there are none.
    """

    runs: int
    seconds: float
    faults: int
    acknowledged: int
    read: int
    violations: int
    outages: tuple[Outages, ...]
    leader_changes: int
    calm_s: float
    calm_elections: int
    calm_elections_per_hour: float | None
    catch_ups_mb_s: tuple[float, ...]
    catch_up_mb_s: float | None

    def as_json(self) -> dict[str, object]:
        """Return a dictionary that `json` can write."""
        return asdict(self)


def figures(records: Sequence[RunRecord]) -> Figures:
    """Calculate the figures of one or more runs."""
    calm = sum(calm_ns(r) for r in records)
    elections = sum(calm_elections(r) for r in records)
    rates = tuple(rate for r in records for rate in catch_up_rates(r))
    return Figures(
        runs=len(records),
        seconds=sum(end_ns(r) - r.begun_ns for r in records) / S,
        faults=sum(len(r.faults) for r in records),
        acknowledged=sum(len(r.answers_ns) for r in records),
        read=sum(r.read for r in records),
        violations=sum(len(r.violations) for r in records),
        outages=outages_by_kind(records),
        leader_changes=sum(leader_changes(r) for r in records),
        calm_s=calm / S,
        calm_elections=elections,
        calm_elections_per_hour=elections * 3600 * S / calm if calm else None,
        catch_ups_mb_s=rates,
        catch_up_mb_s=percentile(rates, 50) if rates else None,
    )


def outage_ms(record: RunRecord, fault: Fault) -> float:
    """Return the longest time without an acknowledgement caused by a fault.

    All times that overlap the fault count; without an answer before or after, the time extends to
    the begin or end of the run. If faults overlap, the same time counts for each of them.

    Times that begin within RECOVERY_NS after the repair count too, except if the next fault begins
    in them, and except for the time after the last answer, when the clients had stopped.
    """
    if fault.kind in FOR_PROGRAMS + OF_WORKERS:  # these do not affect the probe
        return 0.0
    next_faults_ns = (f.begun_ns for f in record.faults if f.begun_ns > fault.healed_ns)
    own_until_ns = min([*next_faults_ns, *record.answers_ns[-1:]], default=0)
    return max(
        (
            (ended - begun) / MS
            for begun, ended in _standstills(record, fault.begun_ns, fault.healed_ns + RECOVERY_NS)
            if begun < fault.healed_ns or ended <= own_until_ns
        ),
        default=0.0,
    )


def outages_by_kind(records: Iterable[RunRecord]) -> tuple[Outages, ...]:
    """Return the outages of each kind of fault, the largest median first."""
    samples: dict[str, list[float]] = defaultdict(list)
    for record in records:
        for fault in record.faults:
            samples[fault.kind].append(outage_ms(record, fault))
    kinds = [
        Outages(
            kind=kind,
            count=len(found),
            p50_ms=percentile(found, 50),
            p99_ms=percentile(found, 99),
            max_ms=max(found),
            samples_ms=tuple(sorted(found)),
        )
        for kind, found in samples.items()
    ]
    return tuple(sorted(kinds, key=lambda o: (-o.p50_ms, o.kind)))


def leader_changes(record: RunRecord) -> int:
    """Count the changes to another leader."""
    named = [seen.node for seen in record.leaders if seen.node]
    return sum(before != after for before, after in pairwise(named))


def calm_elections(record: RunRecord) -> int:
    """Count the lost leaders before the first fault."""
    end = record.begun_ns + calm_ns(record)
    return sum(
        bool(before.node) and before.node != after.node and after.at_ns < end
        for before, after in pairwise(record.leaders)
    )


def calm_ns(record: RunRecord) -> int:
    """Return the time before the first fault."""
    return max(0, (record.calm_until_ns or end_ns(record)) - record.begun_ns)


def catch_up_rates(record: RunRecord) -> list[float]:
    """Return the MB/s of each catch-up in which something was missing."""
    return [
        c.behind_bytes / 1e6 / ((c.ended_ns - c.begun_ns) / S)
        for c in record.catch_ups
        if c.behind_bytes > 0 and c.ended_ns > c.begun_ns
    ]


def percentile(samples: Sequence[float], percent: int) -> float:
    """Return the percentile by the nearest-rank method: always one of the samples."""
    return sorted(samples)[max(0, math.ceil(len(samples) * percent / 100) - 1)]


def end_ns(record: RunRecord) -> int:
    """Return the end of a run, or the last answer if the run was aborted."""
    return max(record.begun_ns, record.ended_ns, *record.answers_ns[-1:])


def many(count: int, noun: str) -> str:
    """Return a number with its noun, as "2 faults"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _standstills(record: RunRecord, from_ns: int, to_ns: int) -> Iterable[tuple[int, int]]:
    """Yield the times between answers, from the one at `from_ns` to the one at `to_ns`."""
    answers = record.answers_ns
    first, last = bisect_right(answers, from_ns), bisect_right(answers, to_ns)
    before = answers[first - 1] if first else record.begun_ns
    after = answers[last] if last < len(answers) else end_ns(record)
    return pairwise([before, *answers[first:last], after])
