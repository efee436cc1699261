"""Interprets the audit of a user's program: causes, lines for the terminal, verdict. No I/O."""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise

from .figures import MS, RECOVERY_NS, S, many
from .record import (
    DUPLICATES,
    FOR_PROGRAMS,
    FOR_SERVICES,
    KILL_WORKER,
    MAIN_FAULTS,
    REBALANCE,
    Audit,
    Fault,
    GroupAudit,
    ProgramRecord,
    RunRecord,
    Span,
    TopicAudit,
)
from .situations import NOT_TESTED, coverage

CONSUMED, ONCE, TESTED = "consumed", "once", "tested"
NO_TRAFFIC = (
    "the program sent and received nothing. It must connect to the name servers in NAMESRV_ADDR,"
    " or to the gRPC endpoint in ROCKETMQ_ENDPOINT"
)
# No fault is blamed for a shorter pause, nor for one that is usual for the program.
_NOTICEABLE_NS, _TIMES_USUAL = 200 * MS, 2
# A pause starts at the last message or sample before the fault.
_EARLY_NS = S
# A fault in which nothing moved has hit the traffic if messages moved this soon before it, and this
# soon after the recovery.
_BEFORE_NS, _AFTER_NS = 2 * S, 10 * S
# While the probe waits this long, a send of the program may time out.
_OUTAGE_NS = 200 * MS


def causes(faults: Sequence[Fault], span: Span, usual_ns: int = 0) -> list[str]:
    """Return the kinds of the faults at the start of a pause; several if they came together."""
    if span.length_ns < max(_NOTICEABLE_NS, _TIMES_USUAL * usual_ns):
        return []
    latest_ns = min(span.ended_ns, span.begun_ns + usual_ns + _EARLY_NS)
    near = [
        f for f in faults if f.begun_ns < latest_ns and span.begun_ns < f.healed_ns + RECOVERY_NS
    ]
    if not near:
        return []
    # The overlap is negative for a fault that was repaired before: then the last one wins.
    most = max(near, key=lambda f: min(f.healed_ns, span.ended_ns) - max(f.begun_ns, span.begun_ns))
    return [fault.kind for fault in faults if fault.healed_ns == most.healed_ns]


def gap_causes(record: RunRecord, topic: TopicAudit) -> list[str]:
    """Return the faults that caused the longest gap of a topic."""
    return causes(record.faults, topic.gap, topic.usual_gap_ns)


def stall_causes(record: RunRecord, group: GroupAudit) -> list[str]:
    """Return the faults that caused the longest stall of a consumer group."""
    return causes(record.faults, group.stall)


def pause_text(span: Span, kinds: Sequence[str]) -> str:
    """Describe a pause, as "1.5 s (kill the leader)"."""
    return f"{span.length_ns / S:,.1f} s" + (f" ({' and '.join(kinds)})" if kinds else "")


def has_traffic(audit: Audit) -> bool:
    """Whether the program has stored any message."""
    return bool(audit.topics or audit.open_transactions or audit.delayed)


def hits(record: RunRecord, audit: Audit) -> list[Fault]:
    """Return the faults that hit the program's traffic."""

    def is_active(from_ns: int, to_ns: int) -> bool:
        return bisect_left(audit.active_ns, from_ns) < bisect_right(audit.active_ns, to_ns)

    def recovered_ns(fault: Fault) -> int:
        at = bisect_right(record.answers_ns, fault.healed_ns)
        return min(record.answers_ns[at : at + 1], default=fault.healed_ns)

    return [
        fault
        for fault in record.faults
        if fault.kind in DUPLICATES
        or is_active(fault.begun_ns, fault.healed_ns)
        or (
            is_active(fault.begun_ns - _BEFORE_NS, fault.begun_ns)
            and is_active(fault.healed_ns, recovered_ns(fault) + _AFTER_NS)
        )
    ]


def unconfirmed(record: RunRecord, frozen: Sequence[Span] = ()) -> list[Span]:
    """Return the times in which a send could be stored without its sender learning that.

    `frozen`: the times in which the sender was stopped.
    """
    harmless = {*DUPLICATES, REBALANCE}
    faults = [(f.begun_ns, f.healed_ns) for f in record.faults if f.kind not in harmless]
    outages = [(a, b) for a, b in pairwise(record.answers_ns) if b - a >= _OUTAGE_NS]
    # Each client notices the start and the end at a time of its own.
    margins = [(span, _EARLY_NS) for span in (*faults, *frozen)]
    margins += [((a, b), min(b - a, _EARLY_NS)) for a, b in outages]
    return [Span(begun - margin, ended + margin) for (begun, ended), margin in margins]


def summary(record: RunRecord, audit: Audit) -> Iterator[str]:
    """Yield a line for each topic and consumer group, and for what still waits."""
    for topic in audit.topics:
        kinds = {
            "by a fault": topic.injected,
            "by a client's retry": topic.retried,
            "repeated after a failed send": topic.resent,
            "sent twice by the program": topic.sent_twice,
        }
        which = ", ".join(f"{count:,} {kind}" for kind, count in kinds.items() if count)
        yield (
            f"topic {topic.name}: {many(topic.messages, 'message')},"
            f" {many(topic.duplicates, 'duplicate')}{which and f' ({which})'};"
            f" longest gap {pause_text(topic.gap, gap_causes(record, topic))}"
        )
    for group in audit.groups:
        if group.broadcasts:
            yield f"consumer group {group.name}: no figures, because it broadcasts"
            continue
        again = f" {group.delivered_again:,} or more delivered again," * bool(group.delivered_again)
        yield (
            f"consumer group {group.name}: {group.left:,} left,{again}"
            f" {group.retries:,} {'retry' if group.retries == 1 else 'retries'},"
            f" {many(group.dead_letters, 'dead letter')};"
            f" longest stall {pause_text(group.stall, stall_causes(record, group))}"
        )
    if audit.open_transactions:
        yield f"{many(audit.open_transactions, 'transaction')} without an outcome"
    if audit.delayed:
        yield f"{many(audit.delayed, 'delayed message')} not due yet"


def warnings(record: RunRecord, audit: Audit, kinds: Collection[str] | None) -> list[str]:
    """Return why a run proves little; `kinds` are the faults that the user chose, None for all."""
    found = [f"the audit {text}" for text in audit.incomplete]
    if not found and not has_traffic(audit):
        return [_why_no_traffic(record, audit)]
    injected = {fault.kind for fault in record.faults}
    if missed := sorted(set(kinds or ()).intersection(FOR_PROGRAMS + FOR_SERVICES) - injected):
        found += [
            f"the fault '{kind}' found no victim, or the run was too short" for kind in missed
        ]
    elif not injected:
        found.append("no fault was injected; let the program run longer")
    elif kinds is None and audit.groups and injected.isdisjoint(DUPLICATES):
        found.append("no duplicate was injected; let the program send and consume for longer")
    if record.program and record.program.is_service:
        found += _untested(record, record.program, kinds)
    return found


def lacked(record: RunRecord, audit: Audit, kinds: Collection[str]) -> list[str]:
    """Return a warning that names those of these faults that never hit the program's traffic."""
    hit = {fault.kind for fault in (record.faults if audit.incomplete else hits(record, audit))}
    missed = [f"'{kind}'" for kind in kinds if kind not in hit]
    if not missed or not has_traffic(audit):
        return []
    return [f"the run lacked {', '.join(missed)}; send for longer, or choose faults with --only"]


def _why_no_traffic(record: RunRecord, audit: Audit) -> str:
    program = record.program
    if program and (program.own_exit_code or any(each.has_failed for each in program.workers)):
        return "the run ended before the program had stored a message; its output may say why"
    return (
        "the program's consumers connected, but it sent no message" if audit.groups else NO_TRAFFIC
    )


def _untested(
    record: RunRecord, program: ProgramRecord, kinds: Collection[str] | None
) -> Iterator[str]:
    """Yield what the run of a service has left out."""
    audit, hit = program.audit, {fault.kind for fault in hits(record, program.audit)}
    wanted = [
        k for k in MAIN_FAULTS if k not in DUPLICATES and (program.workers or k != KILL_WORKER)
    ]
    if kinds is None and (missed := [f"'{kind}'" for kind in wanted if kind not in hit]):
        yield f"not tested: {', '.join(missed)}; let the program send for longer"
    spared = [worker.name for worker in program.workers if not worker.times_ended]
    if KILL_WORKER in hit and spared:
        yield f"not tested: no fault ended {', '.join(spared)}; let the program send for longer"
    if program.check is None:
        yield "no command checked the workers' results; name one with --check"
    elif program.check.exits and (audit.open_transactions or audit.delayed):
        yield "the check ran while transactions were open, or delayed messages were not due"


def unchecked(audit: Audit, expected: Collection[str]) -> list[str]:
    """Return a warning for each unread topic; it is an output, or its consumer never started."""
    read = {topic for group in audit.groups for topic in group.topics}
    return [
        f"--expect {CONSUMED} does not cover the topic {topic.name}, because no consumer group has"
        " read it"
        for topic in audit.topics
        if CONSUMED in expected and topic.name not in read
    ]


def unmet(record: RunRecord, program: ProgramRecord, expected: Collection[str]) -> Iterator[str]:
    """Yield what violates the values of `--expect`; what was not counted does not pass."""
    audit = program.audit
    for name in sorted(set(expected)):
        problems = [f"the audit {text}" for text in audit.incomplete]
        if not problems and not has_traffic(audit):
            problems.append("the program sent no message")
        elif name == CONSUMED:
            problems += _not_consumed(record, program)
        elif name == TESTED:
            problems += [each.text for each in coverage(record) if each.state == NOT_TESTED]
        else:
            problems += [
                f"the program sent {many(topic.sent_twice, 'message')} twice to {topic.name}"
                for topic in audit.topics
                if topic.sent_twice
            ]
        yield from (f"--expect {name}: {problem}" for problem in problems)


def _not_consumed(record: RunRecord, program: ProgramRecord) -> Iterator[str]:
    groups = [group for group in program.audit.groups if not group.broadcasts]
    if not program.audit.incomplete and not any(group.finished or group.left for group in groups):
        why = "; those that broadcast keep their offsets themselves, so omit this option for them"
        yield "no consumer group has committed a message" + why * (groups != program.audit.groups)
    last = [f.kind for f in record.faults if f.begun_ns < program.ended_ns <= f.healed_ns]
    hint = f"; the program ended during '{last[0]}', maybe before its last commit" if last else ""
    for group in groups:
        if group.left:
            yield f"the consumer group {group.name} left {many(group.left, 'message')}{hint}"
        if group.dead_letters:
            yield f"the consumer group {group.name} has {many(group.dead_letters, 'dead letter')}"
