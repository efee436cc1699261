"""The parts of the report that show a user's program: its verdict, its audit and its output."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from . import verdict
from .figures import MS, S
from .findings import gap_causes, hits, pause_text, stall_causes
from .record import Audit, Printed, ProgramRecord, RunRecord, Span
from .situations import coverage
from .timeline import escaped

# The headlines of runs without a violation.
_HEADLINES = {
    verdict.PASSED: "<span>&#10003;</span> Passed",
    verdict.NOT_TESTED: f"Not tested: {escaped(verdict.NO_HIT)}",
    verdict.WAS_INTERRUPTED: "Interrupted",
}


def headline_of(record: RunRecord, program: ProgramRecord) -> str:
    """Return the headline of a run without a violation; a check mark means that all was tested."""
    word = verdict.verdict(record, program)
    if word == verdict.PASSED and verdict.gaps_text(record):
        return "Passed, but not all was tested"
    return _HEADLINES[word]


def program_json(record: RunRecord, program: ProgramRecord) -> dict[str, object]:
    """Return the program's part of `report.json`."""

    def second(at_ns: int) -> float:
        return (at_ns - record.begun_ns) / S

    def lines(printed: Iterable[Printed]) -> list[dict[str, object]]:
        return [{"at_s": second(line.at_ns), "text": line.text} for line in printed]

    failure = verdict.failure(record, program)
    return {
        "command": program.command,
        "exit_code": program.exit_code,
        "verdict": verdict.verdict(record, program),
        "faults_that_hit": [fault.kind for fault in hits(record, program.audit)],
        "failure": failure
        and {
            "source": failure.source,
            "output": failure.output,
            "at_s": failure.at_ns and second(failure.at_ns),
            "faults": [fault.kind for fault in failure.faults],
            "likely_bugs": [bug.name for bug in failure.bugs],
        },
        "situations": [
            {
                "bug": each.bug.name,
                "situation": each.bug.situation,
                "state": each.state,
                "times": each.times,
                "reason": each.reason,
            }
            for each in coverage(record)
        ],
        "shrunk": program.shrunk,
        "warnings": program.warnings,
        "audit": _audit_json(record, program.audit),
        "printed": lines(program.printed),
        "commands": {
            each.name: {
                "command": each.command,
                "exits": [{"at_s": second(end.at_ns), "code": end.code} for end in each.exits],
                "printed": lines(each.printed),
            }
            for each in program.commands
        },
    }


def _audit_json(record: RunRecord, audit: Audit) -> dict[str, object]:
    def pause(span: Span, kinds: Sequence[str]) -> dict[str, object]:
        at_s = (span.begun_ns - record.begun_ns) / S if span.length_ns else None
        return {"at_s": at_s, "lasted_ms": span.length_ns / MS, "faults": kinds}

    return {
        "topics": {
            topic.name: {
                "messages": topic.messages,
                "duplicates": topic.duplicates,
                "by_store_twice": topic.injected,
                "by_client_retry": topic.retried,
                "after_failed_send": topic.resent,
                "sent_twice": topic.sent_twice,
                "longest_gap": pause(topic.gap, gap_causes(record, topic)),
            }
            for topic in audit.topics
        },
        "consumer_groups": {
            group.name: {"topics": sorted(group.topics), "broadcasts": group.broadcasts}
            | (
                {}
                if group.broadcasts
                else {
                    "left": group.left,
                    "delivered_again": group.delivered_again,
                    "retries": group.retries,
                    "dead_letters": group.dead_letters,
                    "longest_stall": pause(group.stall, stall_causes(record, group)),
                }
            )
            for group in audit.groups
        },
        "transactions_without_outcome": audit.open_transactions,
        "delayed_not_due": audit.delayed,
        "incomplete": audit.incomplete,
    }


def program_facts(record: RunRecord, program: ProgramRecord) -> Iterator[str]:
    """Return the rest of the header for a user's program: its result and its counts."""
    audit = program.audit
    problems = [*record.violations, *(f"warning: {text}" for text in program.warnings)]
    if problems:
        yield problem_list(problems)
    if failure := verdict.failure(record, program):
        if failure.output:
            output = "\n".join(map(escaped, failure.output))
            yield f'<p class="faint">The last output of {failure.source}:</p><pre>{output}</pre>'
        if failure.bugs:
            yield f"<p><b>{escaped(verdict.bugs_text(failure))}</b></p>"
        yield f"<p>{escaped(verdict.faults_text(record, failure))}</p>"
        advice = "<code>--shrink</code> finds the smallest set of faults that still fails."
        yield f"<p>{escaped(program.shrunk) or advice}</p>"
    elif printed := (program.check or program).printed:
        # The check, or a program that checks itself, usually ends with its result.
        source = "check" if program.check else "program"
        yield f'<p><span class="faint">The {source} printed last:</span>'
        yield f"{escaped(printed[-1].text)}</p>"
    yield facts(
        {
            "faults": f"{len(record.faults):,}",
            "hit the traffic": f"{len(hits(record, audit)):,}",
            "messages": f"{sum(topic.messages for topic in audit.topics):,}",
            "duplicates": f"{sum(topic.duplicates for topic in audit.topics):,}",
            "redeliveries, at least": f"{audit.redeliveries:,}",
            "left": f"{sum(group.left for group in audit.groups):,}",
            "transactions without an outcome": f"{audit.open_transactions:,}",
            "delayed messages not due": f"{audit.delayed:,}",
        }
    )
    yield "</header>"


def audit_tables(record: RunRecord, program: ProgramRecord) -> Iterator[str]:
    """Return the tables of the situations, the topics and the consumer groups."""
    audit = program.audit
    yield from _audit_table(
        ("Situation", "Times", "Result"),
        {
            each.bug.situation: ((each.times,), f"{each.state}{each.reason and ': '}{each.reason}")
            for each in coverage(record)
        },
    )
    yield from _audit_table(
        (
            "Topic",
            "Messages",
            "Stored twice by the fault",
            "Stored twice by a client's retry",
            "Repeated after a failed send",
            "Sent twice by the program",
            "Longest gap",
        ),
        {
            t.name: (
                (t.messages, t.injected, t.retried, t.resent, t.sent_twice),
                pause_text(t.gap, gap_causes(record, t)),
            )
            for t in audit.topics
        },
    )
    yield from _audit_table(
        (
            "Consumer group",
            "Left",
            "Delivered again, at least",
            "Retries",
            "Dead letters",
            "Longest stall",
        ),
        {
            g.name: ((None,) * 4, "no figures, because it broadcasts")
            if g.broadcasts
            else (
                (g.left, g.delivered_again, g.retries, g.dead_letters),
                pause_text(g.stall, stall_causes(record, g)),
            )
            for g in audit.groups
        },
    )


def _audit_table(
    heads: Sequence[str], rows: Mapping[str, tuple[Sequence[int | None], str]]
) -> Iterator[str]:
    """Return a table whose rows have a name, numbers and a text; nothing without rows."""
    if not rows:
        return
    cells = "".join(f'<th scope="col">{head}</th>' for head in heads)
    yield f'<div class="wide"><table class="audit"><thead><tr>{cells}</tr></thead><tbody>'
    for name, (counts, text) in rows.items():
        cells = "".join("<td></td>" if n is None else f"<td>{n:,}</td>" for n in counts)
        yield f'<tr><th scope="row">{escaped(name)}</th>{cells}<td>{escaped(text)}</td></tr>'
    yield "</tbody></table></div>"


def problem_list(texts: Sequence[str]) -> str:
    """Return a list of violations and warnings."""
    lines = "".join(f"<li>{escaped(text)}</li>" for text in texts)
    return f'<ul class="violations">{lines}</ul>'


def output_table(record: RunRecord, program: ProgramRecord) -> Iterator[str]:
    """Return what the program printed, between the faults that came meanwhile."""
    events = [(line.at_ns, escaped(line.text)) for line in program.printed]
    for each in program.commands:
        events += [(line.at_ns, f"{each.name}: {escaped(line.text)}") for line in each.printed]
        events += [(end.at_ns, f"<b>{each.name}: exit code {end.code}</b>") for end in each.exits]
    for fault in record.faults:
        what = f"{escaped(fault.kind)}: {escaped(', '.join(fault.victims))}"
        events.append((fault.begun_ns, f"<b>{what}</b>"))
        events.append((fault.healed_ns, f"<b>{what}, repaired</b>"))
    events.append((program.ended_ns, f"<b>exit code {program.exit_code}</b>"))
    yield (
        f"<details open><summary>What <code>{escaped(program.command)}</code> printed</summary>"
        '<div class="wide"><table class="output"><thead><tr><th scope="col">At, s</th>'
        '<th scope="col" class="left">Output and faults</th></tr></thead><tbody>'
    )
    for at_ns, text in sorted(events, key=lambda event: event[0]):
        yield f'<tr><td>{(at_ns - record.begun_ns) / S:,.2f}</td><td class="left">{text}</td></tr>'
    yield "</tbody></table></div></details>"


def facts(values: dict[str, str], kind: str = "large") -> str:
    """Return a row of named numbers."""
    cells = "".join(f"<div><dt>{name}</dt><dd>{text}</dd></div>" for name, text in values.items())
    return f'<dl class="{kind}">{cells}</dl>'
