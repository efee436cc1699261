"""Formats a result file as Markdown tables. Pure."""

import statistics
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from . import bars
from .shapes import Row

_UNITS = {
    "per_s": "/s",
    "p50_us": " us",
    "p99_us": " us",
    "gap_ms": " ms",
    "start_s": " s",
    "pss_mb": " MB",
    "leader_peak_mb": " MB",
    "leader_cpu_us": " us",
    "follower_cpu_us": " us",
    "all_cpu_us": " us",
    "proxy_cpu_us": " us",
    "load_cpu_us": " us",
    "proxy_mb": " MB",
}
_HEAD = "| Row | Ours | Compared with | Theirs | Ratio (lowest to highest) | Bar | |"
_RULE = "| --- | ---: | --- | ---: | ---: | --- | --- |"

# More columns of detailed rows: title, metric, and the divisor for the title's unit.
_DETAILS = (("Messages/s", "per_s", 1), ("p50, ms", "p50_us", 1000), ("p99, ms", "p99_us", 1000))

_OUTAGES_HEAD = (
    "| Client | Faults | Median pause, s | Worst | Failed | Missing | Repeated | Out of order |",
    "| --- |" + " ---: |" * 7,
)

# Columns of `costs`: title, metric, and the divisor for the title's unit.
_COSTS = (
    ("all, us", "all_cpu_us", 1), ("proxy", "proxy_cpu_us", 1), ("leader", "leader_cpu_us", 1),
    ("follower", "follower_cpu_us", 1), ("load", "load_cpu_us", 1), *_DETAILS,
    ("others", "others_cpu", 1),
)  # fmt: skip


def costs(rows: Iterable[Row], samples: list[bars.Sample]) -> str:
    """Return a table with a line for each load on each side: CPU time for a message by process.

    "All" is the sum of the servers, with the name server; "follower" is the average of the
    followers. "Others" are the cores that other programs used at the same time: servers on a busy
    machine need several times more for a message.
    """
    table = [("load, side", *(title for title, _, _ in _COSTS), "ratio")]
    table.append(("---", *["---:"] * (len(_COSTS) + 1)))
    measured: dict[tuple[str, str, str], Row] = {}
    for row in rows:
        if row.theirs:
            theirs = replace(row, ours=row.theirs, load=row.compared_load, theirs=None)
            measured.setdefault((row.group, theirs.load, theirs.ours), theirs)
        measured.setdefault((row.group, row.load, row.ours), row)
    for (group, load, side), row in measured.items():
        found = [(bars.line(replace(row, metric=metric), samples), by) for _, metric, by in _COSTS]
        shown = [value(line.value.median / by, "") if line.value else "" for line, by in found]
        both = found[0][0].ratio if row.theirs else None
        if any(shown):
            table.append((f"{group}-{load}, {side}", *shown, f"{both.median:.2f}" if both else ""))
    width = max(len(name) for name, *_ in table)
    return "\n".join(
        f"| {name:{width}} | {' | '.join(f'{cell:>10}' for cell in cells)} |"
        for name, *cells in table
    )


def markdown(result: Mapping[str, Any]) -> str:
    """Return the whole page: machine and versions, a table per group, failures."""
    parts = [_facts(result)]
    rows = result["rows"]
    for group in dict.fromkeys(row["group"] for row in rows):
        mine = [row for row in rows if row["group"] == group]
        parts.append(f"### {group}\n\n{_table(result, mine)}")
    more = _outages(result), _counts(rows), _failures(result.get("failures", []))
    parts += [part for part in more if part]
    return "\n\n".join(parts) + "\n"


def value(number: float, metric: str) -> str:
    """Format a number with its unit and about three significant digits."""
    digits = 0 if abs(number) >= 100 else 1 if abs(number) >= 10 else 2
    unit = " s" if metric.endswith("pause_s") else _UNITS.get(metric, "")
    return f"{number:,.{digits}f}{unit}"


def ratio(found: Mapping[str, float] | None) -> str:
    """Format the median and the range of a ratio."""
    if found is None:
        return "not measured"
    ends = f"{found['low']:.2f} to {found['high']:.2f}"
    return f"{found['median']:.2f} ({ends}, {found['count']:.0f} pairs)"


def verdict(row: Mapping[str, Any]) -> str:
    """Return whether the bar and the aim were reached."""
    if row["holds"] is None:
        return "not measured" if row["bar"] is not None or row["ratio"] is None else ""
    if not row["holds"]:
        return "**missed**"
    if row["aim"] is None:
        return "held"
    median = row["ratio"]["median"]
    reached = median <= row["aim"] if row["at_most"] else median >= row["aim"]
    return "aim reached" if reached else "held"


def bar(row: Mapping[str, Any]) -> str:
    """Format the required ratio and the aim."""
    if row["bar"] is None:
        return ""
    sign = "at most" if row["at_most"] else "at least"
    aim = f", aim {row['aim']:g}" if row["aim"] is not None else ""
    more = f"{_UNITS[row['metric']]} more" if row.get("subtracts") else ""
    return f"{sign} {row['bar']:,g}{more}{aim}"


def _table(result: Mapping[str, Any], rows: list[Mapping[str, Any]]) -> str:
    details = _DETAILS if any(row.get("detailed") for row in rows) else ()
    lines = [
        _HEAD + "".join(f" {title} |" for title, _, _ in details),
        _RULE + " ---: |" * len(details),
    ]
    for row in rows:
        cells = _cells(row, result.get("sides", {}))
        cells += [_detail(result, row, metric, divisor) for _, metric, divisor in details]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def _cells(row: Mapping[str, Any], sides: Mapping[str, str]) -> list[str]:
    ours, theirs = row["value"], row["their_value"]
    other = sides.get(row["theirs"], row["theirs"]) if row["theirs"] else ""
    if row["theirs"] and row["their_load"] != row["load"]:
        other += f", {row['their_load']}"
    kind = "difference: " if row.get("subtracts") else ""
    return [
        row["name"] + (f" ({row['errors']:,} errors)" if row["errors"] else ""),
        value(ours["median"], row["metric"]) if ours else "",
        other,
        value(theirs["median"], row["metric"]) if theirs else "",
        kind + ratio(row["ratio"]) if row["theirs"] else "",
        bar(row),
        verdict(row),
    ]


def _detail(result: Mapping[str, Any], row: Mapping[str, Any], metric: str, divisor: int) -> str:
    """Return the medians of another metric of a detailed row, as "ours : theirs"."""
    fields = {name: row[name] for name in ("name", "group", "load", "ours", "theirs", "their_load")}
    found = bars.line(Row(**fields, metric=metric), result.get("samples", []))
    if not (row["detailed"] and found.value and found.theirs):
        return ""
    return " : ".join(value(side.median / divisor, "") for side in (found.value, found.theirs))


def _outages(result: Mapping[str, Any]) -> str:
    """Return a table for each side and load of `outages.py`, with the faults of all rounds."""
    found: dict[str, dict[str, list[Any]]] = defaultdict(lambda: defaultdict(list))
    for sample in result.get("samples", []):
        for client, figures in sample.get("raw", {}).get("clients", {}).items():
            found[f"{result['sides'][sample['side']]}: {sample['load']}"][client].append(figures)

    def line(client: str, rounds: list[Mapping[str, Any]]) -> str:
        pauses = [pause for figures in rounds for pause in figures["pauses_s"]]
        cells = [client, str(len(pauses)), f"{statistics.median(pauses):.1f}", f"{max(pauses):.1f}"]
        cells += [
            "" if rounds[0][name] is None else f"{sum(figures[name] for figures in rounds):,}"
            for name in ("failed", "missing", "repeated", "out_of_order")
        ]
        return f"| {' | '.join(cells)} |"

    return "\n\n".join(
        "\n".join(
            [
                f"#### {title}",
                "",
                *_OUTAGES_HEAD,
                *map(line, clients, clients.values(), strict=True),
            ]
        )
        for title, clients in found.items()
    )


def _facts(result: Mapping[str, Any]) -> str:
    options = result["options"]
    facts = {"date": result["date"], **result["machine"], **result["versions"]}
    facts["measured"] = f"{options['pairs']} pairs, {options['seconds']:g} s each"
    if options.get("starts"):
        facts["measured"] += f"; starts of each side: {options['starts']}"
    if options.get("max_warm_up_s"):
        facts["measured"] += f"; warm-ups of at most {options['max_warm_up_s']:g} s"
    if options.get("quick"):
        facts["measured"] += "; quick: too short for reliable figures"
    return "\n".join(f"- {name}: {text}" for name, text in facts.items())


def _counts(rows: Iterable[Mapping[str, Any]]) -> str:
    barred = [row for row in rows if row["bar"] is not None]
    missed = [row["name"] for row in barred if row["holds"] is False]
    absent = [row["name"] for row in barred if row["holds"] is None]
    text = f"{len(barred) - len(missed) - len(absent)} of {len(barred)} bars hold."
    if missed:
        text += f" Missed: {', '.join(missed)}."
    if absent:
        text += f" Not measured: {', '.join(absent)}."
    return text


def _failures(failures: Iterable[Mapping[str, Any]]) -> str:
    def line(one: Mapping[str, Any]) -> str:
        first = str(one["error"]).strip().splitlines()[0]
        return f"- {one['group']}, round {one['round'] + 1}, {one['side']}, {one['load']}: {first}"

    found = [line(one) for one in failures]
    return "\n".join(["Failed:", "", *found]) if found else ""
