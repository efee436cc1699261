"""Writes the report of chaos runs: `report.json` for programs, `report.html` for people."""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from . import drill_verdict
from .figures import MS, Figures, Outages, S, end_ns, figures, leader_changes, many, outage_ms
from .record import DrillRecord, RunRecord
from .report_program import (
    audit_tables,
    facts,
    headline_of,
    output_table,
    problem_list,
    program_facts,
    program_json,
)
from .timeline import escaped, timeline_svg
from .verdict import FAILED, PASSED, verdict_text

# Size of the picture of one kind's outages, in px.
STRIP_WIDTH, STRIP_HEIGHT = 260, 18

STYLE = """
:root{color-scheme:light dark;--paper:#fcfcfa;--ink:#20262c;--faint:#626c76;--line:#e1e4e7;
--right:#0072b2;--wrong:#c04f00}
@media(prefers-color-scheme:dark){:root{--paper:#14181c;--ink:#dfe3e7;--faint:#98a2ac;
--line:#2d333a;--right:#56b4e9;--wrong:#f0894a}}
*{box-sizing:border-box}
body{margin:0 auto;padding:4rem 1.5rem 6rem;max-width:70rem;background:var(--paper);
color:var(--ink);
font:1rem/1.55 system-ui,-apple-system,'Segoe UI',Roboto,'Helvetica Neue',sans-serif;
font-variant-numeric:tabular-nums}
h1{margin:0;font-size:clamp(2rem,5vw,3rem);line-height:1.15;font-weight:650;letter-spacing:-.02em}
h1 span{color:var(--right)}.wrong h1 span,.violations{color:var(--wrong)}
h2{margin:4rem 0 .75rem;font-size:1.3rem;font-weight:620}
p{margin:.5rem 0}.faint,dt,th,caption,summary{color:var(--faint)}
dl{display:flex;flex-wrap:wrap;gap:1.25rem 3rem;margin:2rem 0 0}dl div{min-width:6rem}
dt{font-size:.85rem}dd{margin:0;font-size:1.5rem;line-height:1.3;font-weight:560}
.small dd{font-size:1.1rem}
.wide{overflow-x:auto}table{border-collapse:collapse;width:100%}
caption{text-align:left;padding-bottom:.75rem}
th,td{padding:.45rem .9rem .45rem 0;border-bottom:1px solid var(--line);text-align:right;
white-space:nowrap}
th{font-size:.85rem;font-weight:500}tbody th{font-size:1rem;color:var(--ink)}
th:first-child,.left{text-align:left}
.audit{margin-top:2rem;table-layout:fixed;min-width:56rem}.audit th,.audit td{white-space:normal;
overflow-wrap:anywhere;vertical-align:baseline}
.audit thead th{vertical-align:bottom}.audit thead th:first-child{width:18%}
.audit tr>:last-child{width:30%;padding-left:1.5rem;text-align:left}
td svg{display:block;fill:var(--right)}
code{font:.9em ui-monospace,SFMono-Regular,Menlo,Consolas,monospace;padding:.15em .45em;
border:1px solid var(--line);border-radius:.3em;user-select:all}
pre{margin:.5rem 0;padding:.6rem .9rem;border-left:3px solid var(--wrong);font-size:.85rem;
white-space:pre-wrap;overflow-wrap:anywhere}
section .timeline{display:block;width:100%;min-width:56rem;margin:1rem 0}
.violations{padding-left:1.2rem;overflow-wrap:anywhere}
.output td{padding-block:.1rem;border:0;font-family:ui-monospace,SFMono-Regular,Menlo,monospace;
font-size:.85rem;white-space:pre-wrap}.output td:first-child{width:5rem;color:var(--faint)}
.output b{color:var(--wrong);font-weight:600}
details{margin:.5rem 0}summary{cursor:pointer}a{color:inherit}
"""


def write_report(folder: Path, records: Sequence[RunRecord]) -> Path:
    """Write both files; create the folder if needed.

    Returns:
        Path of the HTML page, which needs no other file and no network.
    """
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "report.json").write_text(json.dumps(as_json(records), indent=1) + "\n", "utf-8")
    page = folder / "report.html"
    page.write_text(as_html(records), "utf-8")
    return page


def seed_folder(seed: int) -> str:
    """Return the name of the folder for the report of one of several runs of a program."""
    return f"seed-{seed:#x}"


def as_json(records: Sequence[RunRecord]) -> dict[str, object]:
    """Return the figures of all runs, and each run with its faults."""
    return {"figures": figures(records).as_json(), "runs": [_run_json(r) for r in records]}


def as_html(records: Sequence[RunRecord]) -> str:
    """Return the HTML page."""
    found = figures(records)
    wrong, title = found.violations > 0, f"Chaos: {many(found.violations, 'violation')}"
    header = _verdict(found, records)
    if records and (drill := records[0].drill):
        word, reasons = drill_verdict.verdict(records[0], drill)
        wrong, title = word == FAILED, escaped(f"{records[0].title}: {word}")
        header = _drill_header(records[0], drill, word, reasons)
    parts = [
        '<!doctype html><html lang="en"><head><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width,initial-scale=1">',
        f"<title>{title}</title>",
        f"<style>{STYLE}</style></head>",
        f'<body class="{"wrong" if wrong else "right"}">',
        *header,
        # Beside a user's program, its own run matters more than the probe's figures.
        *(line for record in records if record.program for line in _run(record)),
        *_by_kind(() if any(record.drill for record in records) else found.outages),
        *(line for record in records if not record.program for line in _run(record)),
        "</body></html>\n",
    ]
    return "\n".join(parts)


# --- inside -----------------------------------------------------------------------------------


def _run_json(record: RunRecord) -> dict[str, object]:
    return {
        "seed": f"{record.seed:#x}",
        "again": record.again,
        "nodes": record.nodes,
        "seconds": (end_ns(record) - record.begun_ns) / S,
        "acknowledged": len(record.answers_ns),
        "read": record.read,
        "leader_changes": leader_changes(record),
        "terms": [
            {"term": term, "leader": seen.node, "at_s": max(0, seen.at_ns - record.begun_ns) / S}
            for term, seen in sorted(record.terms.items())
        ],
        "violations": record.violations,
        "faults": [
            {
                "kind": fault.kind,
                "victims": fault.victims,
                "at_s": (fault.begun_ns - record.begun_ns) / S,
                "lasted_ms": (fault.healed_ns - fault.begun_ns) / MS,
                "outage_ms": outage_ms(record, fault),
            }
            for fault in record.faults
        ],
        "drill": record.drill and drill_verdict.drill_json(record, record.drill),
        "program": record.program and program_json(record, record.program),
    }


def _verdict(found: Figures, records: Sequence[RunRecord]) -> Iterator[str]:
    # Without acknowledgements no rule can be violated, but that is not a success.
    idle = sum(not record.answers_ns for record in records)
    if found.violations:
        headline = f"<span>&#10005;</span> {many(found.violations, 'violation')}"
    elif idle or not records:
        headline = f"Nothing was acknowledged in {many(idle, 'run')}" if idle else "No run"
    elif programs := [(record, record.program) for record in records if record.program]:
        # That of the first run that has not passed in full.
        headline = headline_of(*min(programs, key=lambda run: verdict_text(*run) == PASSED))
    else:
        headline = "<span>&#10003;</span> Every promise was kept"
    yield f"<header><h1>{headline}</h1>"
    if len(records) == 1 and records[0].program:
        yield from program_facts(records[0], records[0].program)
        return
    for record in records:
        if record.program:
            link = f'<a href="{seed_folder(record.seed)}/report.html">Seed {record.seed:#x}</a>'
            yield f"<p>{link}: {escaped(verdict_text(record, record.program))}</p>"
    broken = [r for r in records if r.violations]
    if broken:
        links = ", ".join(f'<a href="#run-{r.seed:#x}">{r.seed:#x}</a>' for r in broken)
        yield f"<p>In {many(len(broken), 'run')}: {links}</p>"
    yield facts(
        {
            "runs": f"{found.runs:,}",
            "faults": f"{found.faults:,}",
            "acknowledged": f"{found.acknowledged:,}",
            "violations": f"{found.violations:,}",
        }
    )
    hourly, rate = found.calm_elections_per_hour, found.catch_up_mb_s
    yield facts(
        {
            "in all": _duration(found.seconds),
            **({"messages read": f"{found.read:,}"} if found.read else {}),
            "changes of the leader": f"{found.leader_changes:,}",
            f"elections an hour, in {_duration(found.calm_s)} of calm": (
                "&ndash;" if hourly is None else f"{hourly:.3g}"
            ),
            f"median of {many(len(found.catch_ups_mb_s), 'catch-up')}": (
                "&ndash;" if rate is None else f"{rate:,.1f} MB/s"
            ),
        },
        "small",
    )
    yield "</header>"


def _drill_header(
    record: RunRecord, drill: DrillRecord, word: str, reasons: Sequence[str]
) -> Iterator[str]:
    sign = {PASSED: "<span>&#10003;</span> ", FAILED: "<span>&#10005;</span> "}.get(word, "")
    yield f"<header><h1>{sign}{word.capitalize()}</h1>"
    yield f"<p>A failover drill of {escaped(drill.broker_group)} in {escaped(drill.cluster)}.</p>"
    if reasons:
        yield problem_list(reasons)
    found = drill_verdict.facts_of(record, drill)
    yield facts({name: escaped(text) for name, text in found.items()}, "small")
    yield from (f'<p class="faint">{escaped(text)}</p>' for text in drill.warnings)
    yield "</header>"


def _by_kind(outages: Sequence[Outages]) -> Iterator[str]:
    if not outages:
        return
    longest = max(o.max_ms for o in outages)
    yield (
        "<h2>What faults cost</h2>"
        '<div class="wide"><table><caption>Longest time without an acknowledgement around each'
        " fault, in ms. Faults that overlap share theirs.</caption><thead><tr>"
        '<th scope="col">Fault</th><th scope="col">Times</th><th scope="col">Median</th>'
        '<th scope="col">p99</th><th scope="col">Longest</th>'
        f'<th scope="col" class="left">Each of them, 0 to {longest:,.0f} ms</th>'
        "</tr></thead><tbody>"
    )
    for o in outages:
        numbers = "".join(f"<td>{ms:,.0f}</td>" for ms in (o.p50_ms, o.p99_ms, o.max_ms))
        yield (
            f'<tr><th scope="row">{escaped(o.kind)}</th><td>{o.count:,}</td>{numbers}'
            f"<td>{_strip(o.samples_ms, longest)}</td></tr>"
        )
    yield "</tbody></table></div>"


def _strip(samples_ms: Sequence[float], longest_ms: float) -> str:
    """Draw a dot for each sample; overlapping dots are darker."""
    room = STRIP_WIDTH - STRIP_HEIGHT
    dots = "".join(
        f'<circle cx="{STRIP_HEIGHT / 2 + room * ms / (longest_ms or 1):.1f}"'
        f' cy="{STRIP_HEIGHT / 2}" r="4" opacity=".45"/>'
        for ms in samples_ms
    )
    return f'<svg width="{STRIP_WIDTH}" height="{STRIP_HEIGHT}" aria-hidden="true">{dots}</svg>'


def _run(record: RunRecord) -> Iterator[str]:
    yield f'<section id="run-{record.seed:#x}"><h2>{escaped(record.title)}</h2>'
    read = f", {record.read:,} read" if record.read else ""
    whose = " probe sends" if record.program else ""
    yield (
        f'<p class="faint">{_duration((end_ns(record) - record.begun_ns) / S)},'
        f" {many(len(record.faults), 'fault')}, {len(record.answers_ns):,}{whose} acknowledged"
        f"{read}. Again: <code>{escaped(record.again)}</code></p>"
    )
    if record.violations and not (record.program or record.drill):
        yield problem_list(record.violations)
    yield f'<div class="wide">{timeline_svg(record)}</div>'
    if record.faults:
        yield from _faults(record)
    if record.program:
        yield from audit_tables(record, record.program)
        yield from output_table(record, record.program)
    yield "</section>"


def _faults(record: RunRecord) -> Iterator[str]:
    """Return the content of the picture as a table."""
    yield (
        '<details><summary>Its faults one by one</summary><div class="wide"><table><thead><tr>'
        '<th scope="col">Fault</th><th scope="col" class="left">Victims</th>'
        '<th scope="col">At, s</th><th scope="col">Lasted, s</th>'
        '<th scope="col">No acknowledgement for, ms</th></tr></thead><tbody>'
    )
    for fault in record.faults:
        yield (
            f'<tr><th scope="row">{escaped(fault.kind)}</th>'
            f'<td class="left">{escaped(", ".join(fault.victims))}</td>'
            f"<td>{(fault.begun_ns - record.begun_ns) / S:,.1f}</td>"
            f"<td>{(fault.healed_ns - fault.begun_ns) / S:,.1f}</td>"
            f"<td>{outage_ms(record, fault):,.0f}</td></tr>"
        )
    yield "</tbody></table></div></details>"


def _duration(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"
