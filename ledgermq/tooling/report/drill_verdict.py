"""The verdict of `ledgermq drill`, for the terminal, for programs and for the report. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from ledgermq import __version__

from .figures import S, many, outage_ms
from .record import DrillRecord, RunRecord
from .verdict import FAILED, NOT_TESTED, PASSED

CLIENT = f"ledgermq's Python client {__version__}"


def pauses_ms(record: RunRecord, drill: DrillRecord) -> dict[str, float]:
    """Return the longest times without an acknowledgement and without a delivery."""
    [fault] = record.faults
    return {
        "sends": outage_ms(record, fault),
        "deliveries": outage_ms(replace(record, answers_ns=drill.arrivals_ns), fault),
    }


def verdict(record: RunRecord, drill: DrillRecord) -> tuple[str, list[str]]:
    """Return PASSED, FAILED or NOT_TESTED, with the reasons.

    A loss or a missing leader always fails. All else counts only if a failover has happened.
    """
    reasons = [f"{many(drill.lost, 'acknowledged message')} lost"] if drill.lost else []
    reasons += drill.problems
    is_unhit = drill.new_leader and drill.new_term <= drill.term
    if is_unhit and drill.needs_failover and not drill.lost:
        stays = f"the term did not rise: {drill.new_leader} still leads term {drill.new_term}"
        return NOT_TESTED, [stays, *reasons]
    reasons += [
        f"{what} paused for {_seconds(ms)}, and the limit is {_seconds(drill.limit_ms)}"
        for what, ms in pauses_ms(record, drill).items()
        if drill.limit_ms is not None and ms > drill.limit_ms
    ]
    return (FAILED if reasons or not drill.new_leader else PASSED), reasons


def facts_of(record: RunRecord, drill: DrillRecord) -> dict[str, str]:
    """Return the measurements by their names, as texts."""
    limit = "" if drill.limit_ms is None else f" (limit {_seconds(drill.limit_ms)})"
    after = f"{drill.new_leader} (term {drill.new_term})" if drill.new_leader else "none"
    caught_up_s = _caught_up_s(record, drill)
    missed = "not tested" if drill.new_term == drill.term else "no"
    caught_up = missed if caught_up_s is None else f"after {caught_up_s:.1f} s"
    return {
        "leader": f"{drill.leader} (term {drill.term}), then {after}",
        **{f"pause of {k}": _seconds(ms) + limit for k, ms in pauses_ms(record, drill).items()},
        "acknowledged": f"{len(record.answers_ns):,}",
        "lost": f"{drill.lost:,}",
        "repeated": f"{drill.repeated:,}",
        **({"old leader caught up": caught_up} if drill.needs_failover else {}),
        "measured with": CLIENT,
    }


def lines_of(record: RunRecord, drill: DrillRecord) -> list[str]:
    """Return the measurements and the warnings, for the terminal."""
    facts = [f"  {fact:<22}{text}" for fact, text in facts_of(record, drill).items()]
    return facts + [f"Warning: {warning}" for warning in drill.warnings]


def last_line(word: str, reasons: Sequence[str]) -> str:
    """Return a verdict with its reasons, for the terminal."""
    return f"Verdict: {word}{': ' if reasons else ''}{'; '.join(reasons)}"


def drill_json(record: RunRecord, drill: DrillRecord) -> dict[str, object]:
    """Return the result for programs."""
    word, reasons = verdict(record, drill)
    pauses = pauses_ms(record, drill)
    return {
        "verdict": word,
        "reasons": reasons,
        "cluster": drill.cluster,
        "broker_group": drill.broker_group,
        "fault": record.faults[0].kind,
        "old_leader": drill.leader,
        "old_term": drill.term,
        "new_leader": drill.new_leader or None,
        "new_term": drill.new_term or None,
        "send_pause_ms": round(pauses["sends"]),
        "delivery_pause_ms": round(pauses["deliveries"]),
        "max_pause_ms": drill.limit_ms,
        "acknowledged": len(record.answers_ns),
        "received": record.read,
        "lost": drill.lost,
        "repeated": drill.repeated,
        "failed_sends": drill.failed_sends,
        "caught_up_s": _caught_up_s(record, drill),
        "client": CLIENT,
        "warnings": drill.warnings,
    }


def _caught_up_s(record: RunRecord, drill: DrillRecord) -> float | None:
    """Return the time from the start of the fault until the old leader had caught up."""
    begun_ns = record.faults[0].begun_ns
    return round((drill.caught_up_ns - begun_ns) / S, 2) if drill.caught_up_ns else None


def _seconds(ms: float) -> str:
    return f"{ms / 1000:.2f} s" if ms >= 10 else f"{ms:.0f} ms"
