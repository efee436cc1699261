"""Draws a chaos run: acknowledgements, latency, terms, leaders and faults over time.

The result is an SVG, for a file or an HTML page. No I/O.
"""

import html
import math
import re
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from . import latency_plot
from .axis import LEFT, LETTER, RIGHT, WIDTH, Axis
from .figures import MS, S, end_ns, outage_ms
from .findings import pause_text, stall_causes
from .record import (
    DELIVER_AGAIN,
    REBALANCE,
    STORE_TWICE,
    Fault,
    GroupAudit,
    ProgramRecord,
    RunRecord,
)

# All lengths are in units of the view box.
TOP, CHART_HEIGHT = 24, 84
LANE_GAP, LEADER_HEIGHT, ROW_HEIGHT = 8, 6, 20
LONGEST_LABEL = 40
ELSEWHERE = "other"
PROGRAM_HEIGHT, TERM_HEIGHT, LEGEND_HEIGHT = 22, 18, 26
BACKLOG_HEIGHT, CAPTION_HEIGHT = 30, 18
SHOWN_LINES = 10

# Blue and orange are distinct for colour-blind people; position has the same meaning as colour.
STYLE = """
.timeline{--ink:#2b3138;--faint:#6a737d;--line:#e3e6e9;--acks:#9fb4c4;--leader:#0072b2;
--fault:#d55e00;font:11px system-ui,-apple-system,'Segoe UI',Roboto,'Helvetica Neue',sans-serif}
@media(prefers-color-scheme:dark){.timeline{--ink:#dfe3e7;--faint:#98a2ac;--line:#30363d;
--acks:#5b7385;--leader:#56b4e9;--fault:#f0894a}}
.timeline text{fill:var(--ink)}.timeline .faint{fill:var(--faint)}
.timeline .line{stroke:var(--line)}.timeline .acks{fill:var(--acks)}
.timeline .lane{fill:var(--line);opacity:.45}.timeline .leader{fill:var(--leader)}
.timeline .reign{fill:var(--leader);opacity:.12}.timeline .fault rect{fill:var(--fault)}
.timeline .stall{fill:var(--fault);opacity:.15}
.timeline .sent,.timeline .failed{stroke:var(--leader);stroke-width:3;stroke-linecap:round}
.timeline .failed{stroke:var(--fault);stroke-width:5;stroke-linecap:square}
.timeline .printed{fill:var(--ink);opacity:.55}
.timeline .fault:hover text,.timeline .wrong{fill:var(--fault);font-weight:600}
"""


class Bar(NamedTuple):
    """A fault in a lane; its label begins with it or, if too long, ends at the picture's edge."""

    fault: Fault
    label: str
    x: float
    width: float
    label_x: float

    @property
    def right(self) -> float:
        """The first free position after the bar and its label."""
        return max(self.x + self.width, self.label_x + LETTER * len(self.label)) + 6


def timeline_svg(record: RunRecord) -> str:
    """Draw a run."""
    axis = Axis(record.begun_ns, end_ns(record))
    whose = ", of a probe" if record.program else ""
    parts = list(_rate(record.answers_ns, f"acknowledgements per second{whose}", axis, TOP))
    y = TOP + CHART_HEIGHT + LANE_GAP
    if record.drill:
        parts += _rate(record.drill.arrivals_ns, "deliveries per second", axis, y + TOP)
        y += TOP + CHART_HEIGHT + LANE_GAP
    if record.slowest_sends:
        parts += latency_plot.latency_plot(record, axis, y)
        y += latency_plot.HEIGHT + LANE_GAP
    if record.terms:
        parts += _terms(record, axis, y)
        y += TERM_HEIGHT + LANE_GAP
    groups = record.program.audit.groups if record.program else []
    of_cluster = [f for f in record.faults if not any(_hits(f, group) for group in groups)]
    for node in [*record.nodes, ELSEWHERE]:
        rows = pack([f for f in of_cluster if node in lanes_of(f, record.nodes)], axis)
        if node == ELSEWHERE and not rows:
            continue
        height = LEADER_HEIGHT + ROW_HEIGHT * max(1, len(rows)) + 4
        parts += _lane(record, axis, node, y, height)
        for number, row in enumerate(rows):
            parts += [_bar(record, bar, y + LEADER_HEIGHT + ROW_HEIGHT * number) for bar in row]
        y += height + LANE_GAP
    for group in groups:
        rows = pack([f for f in record.faults if _hits(f, group)], axis)
        top = y + CAPTION_HEIGHT + BACKLOG_HEIGHT
        height = top - y + ROW_HEIGHT * len(rows) + 4
        parts += _group_lane(record, axis, group, y, height)
        for number, row in enumerate(rows):
            parts += [_bar(record, bar, top + ROW_HEIGHT * number) for bar in row]
        y += height + LANE_GAP
    if record.program:
        parts += _program(record.program, axis, y)
        y += PROGRAM_HEIGHT + LANE_GAP
    title = (
        f"{escaped(record.title)}: {len(record.answers_ns):,} acknowledgements,"
        f" {len(record.faults)} faults, {len(record.violations)} violations"
    )
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" class="timeline" role="img"'
            f' viewBox="0 0 {WIDTH} {y + 14 + LEGEND_HEIGHT}">',
            f"<title>{title}</title>",
            f"<style>{STYLE}</style>",
            *_seconds(axis, y),
            *parts,
            *_violations(record),
            *_legend(record, y + 8 + LEGEND_HEIGHT),
            "</svg>",
        ]
    )


def escaped(text: str) -> str:
    """Escape text for XML and HTML; replace unprintable characters by spaces."""
    return html.escape("".join(c if c.isprintable() else " " for c in text))


def lanes_of(fault: Fault, nodes: Sequence[str]) -> list[str]:
    """Return the nodes in whose lanes a fault is shown.

    If all links of a fault have a node in common, this node was cut off and is the only one. Else
    each link is shown at its first broker.
    """
    ends = [[n for n in re.split("[->]", victim) if n in nodes] for victim in fault.victims]
    ends = [brokers for brokers in ends if brokers]
    if not ends:
        return [ELSEWHERE]
    shared = [node for node in ends[0] if all(node in brokers for brokers in ends)]
    return shared[:1] or list(dict.fromkeys(brokers[0] for brokers in ends))


def pack(faults: Sequence[Fault], axis: Axis) -> list[list[Bar]]:
    """Distribute faults over rows so that neither bars nor labels overlap."""
    rows: list[list[Bar]] = []
    for bar in sorted((_placed(f, axis) for f in faults), key=lambda b: b.label_x):
        free = next((row for row in rows if row[-1].right <= bar.label_x), None)
        if free is None:
            rows.append([bar])
        else:
            free.append(bar)
    return rows


def describe_fault(record: RunRecord, fault: Fault) -> str:
    """Describe a fault in a sentence."""
    return (
        f"{fault.kind}: {', '.join(fault.victims) or 'no victim'};"
        f" at {(fault.begun_ns - record.begun_ns) / S:.1f} s"
        f" for {(fault.healed_ns - fault.begun_ns) / S:.1f} s;"
        f" longest time without an acknowledgement {outage_ms(record, fault):,.0f} ms"
    )


# --- inside -----------------------------------------------------------------------------------


def _placed(fault: Fault, axis: Axis) -> Bar:
    label = fault.kind
    if len(label) > LONGEST_LABEL:
        label = label[: LONGEST_LABEL - 3] + "..."
    x = axis.x(fault.begun_ns)
    width = max(2.0, round(axis.x(fault.healed_ns) - x, 1))
    return Bar(fault, label, x, width, round(min(x, RIGHT - LETTER * len(label)), 1))


def _bar(record: RunRecord, bar: Bar, y: float) -> str:
    return (
        f'<g class="fault"><title>{escaped(describe_fault(record, bar.fault))}</title>'
        f'<text x="{bar.label_x}" y="{y + 12}">{escaped(bar.label)}</text>'
        f'<rect x="{bar.x}" y="{y + 15}" width="{bar.width}" height="4" rx="1"/></g>'
    )


def _lane(record: RunRecord, axis: Axis, node: str, y: float, height: float) -> Iterator[str]:
    """Draw the background of a lane, its name, and the times at which its node was the leader."""
    yield (
        f'<rect class="lane" x="{LEFT}" y="{y}" width="{RIGHT - LEFT}" height="{height}"/>'
        f'<text x="{LEFT - 8}" y="{y + 19}" text-anchor="end">{escaped(node)}</text>'
    )
    ends = [seen.at_ns for seen in record.leaders[1:]] + [axis.ended_ns]
    for seen, until_ns in zip(record.leaders, ends, strict=False):
        if seen.node != node:
            continue
        x = axis.x(seen.at_ns)
        place = f'x="{x}" y="{y}" width="{max(0.5, round(axis.x(until_ns) - x, 1))}"'
        since, until = ((at - axis.begun_ns) / S for at in (seen.at_ns, until_ns))
        yield (
            f"<g><title>{escaped(node)} led from {since:.1f} s to {until:.1f} s</title>"
            f'<rect class="reign" {place} height="{height}"/>'
            f'<rect class="leader" {place} height="{LEADER_HEIGHT - 2}"/></g>'
        )


def _terms(record: RunRecord, axis: Axis, y: float) -> Iterator[str]:
    """Draw each term from its election to the next one, with its number where that fits."""
    yield f'<text x="{LEFT - 8}" y="{y + 13}" text-anchor="end">term</text>'
    terms = sorted(record.terms.items())
    ends = [axis.x(seen.at_ns) for _, seen in terms[1:]] + [RIGHT]
    for (term, seen), end in zip(terms, ends, strict=True):
        x, since_s = axis.x(seen.at_ns), max(0, seen.at_ns - axis.begun_ns) / S
        labels = (f"{term}: {seen.node}", f"{term}", "")
        label = next(text for text in labels if not text or LETTER * len(text) + 4 <= end - x)
        yield (
            f"<g><title>{escaped(seen.node)} leads term {term} from {since_s:.1f} s</title>"
            f'<rect class="reign" x="{x}" y="{y}" width="{max(0.5, round(end - x - 1.5, 1))}"'
            f' height="{TERM_HEIGHT}"/><text x="{x + 3}" y="{y + 13}">{escaped(label)}</text></g>'
        )


def _legend(record: RunRecord, y: float) -> Iterator[str]:
    """Explain the colours, in one line."""

    def box(kind: str, height: int) -> str:
        return f'<rect class="{kind}" y="{-4 - height / 2}" width="16" height="{height}"/>'

    entries = {
        "acknowledgements or backlog": box("acks", 10),
        "the node leads": box("leader", 4),
        "a fault of the node": f'<g class="fault">{box("", 4)}</g>',
        "a fault or a stall lasts": box("stall", 10),
    }
    if record.slowest_sends:
        entries["acknowledged send"] = '<path class="sent" d="M12-4h0"/>'
        entries["failed send"] = '<path class="failed" d="M12-4h0"/>'
    x = float(LEFT)
    for text, sign in entries.items():
        label = f'<text class="faint" x="21" y="0">{text}</text>'
        yield f'<g transform="translate({x:.0f} {y})">{sign}{label}</g>'
        x += 30 + LETTER * len(text)


def _hits(fault: Fault, group: GroupAudit) -> bool:
    """Whether a fault belongs in the lane of a consumer group."""
    if fault.kind == STORE_TWICE:
        return not group.topics.isdisjoint(fault.victims)
    return fault.kind in {DELIVER_AGAIN, REBALANCE} and group.name in fault.victims


def _group_lane(
    record: RunRecord, axis: Axis, group: GroupAudit, y: float, height: float
) -> Iterator[str]:
    """Draw the lane of a consumer group: its backlog, and its longest stall."""
    peak = max((count for _, count in group.backlog), default=0)
    caption = "broadcasts" if group.broadcasts else f"backlog, at most {peak:,}"
    yield (
        f'<rect class="lane" x="{LEFT}" y="{y}" width="{RIGHT - LEFT}" height="{height}"/>'
        f'<text x="{LEFT - 8}" y="{y + 13}" text-anchor="end">group</text>'
        f'<text x="{LEFT + 4}" y="{y + 13}">{escaped(group.name)}'
        f'<tspan class="faint" dx="8">{caption}</tspan></text>'
    )
    top = y + CAPTION_HEIGHT
    if group.stall.length_ns:
        x = axis.x(group.stall.begun_ns)
        text = pause_text(group.stall, stall_causes(record, group))
        yield (
            f'<g><title>longest stall: {escaped(text)}</title><rect class="stall" x="{x}" y="{top}"'
            f' width="{round(axis.x(group.stall.ended_ns) - x, 1)}" height="{BACKLOG_HEIGHT}"/></g>'
        )
    if peak:
        base = top + BACKLOG_HEIGHT
        steps = "".join(
            f"H{axis.x(at_ns)}V{base - BACKLOG_HEIGHT * count / peak:.1f}"
            for at_ns, count in group.backlog
        )
        yield f'<path class="acks" d="M{LEFT} {base}{steps}H{RIGHT}V{base}Z"/>'


def _program(program: ProgramRecord, axis: Axis, y: float) -> Iterator[str]:
    """Draw the lane of the user's program: when it ran, when it printed, and its exit code."""
    x, end = axis.x(program.begun_ns), axis.x(program.ended_ns or axis.ended_ns)
    yield (
        f'<rect class="lane" x="{x}" y="{y}" width="{max(0.5, round(end - x, 1))}"'
        f' height="{PROGRAM_HEIGHT}"/>'
        f'<text x="{LEFT - 8}" y="{y + 15}" text-anchor="end">program</text>'
    )
    for place, printed in groupby(program.printed, lambda line: round(axis.x(line.at_ns))):
        texts = [line.text for line in printed]
        more = [f"and {len(texts) - SHOWN_LINES} more"] if len(texts) > SHOWN_LINES else []
        title = "\n".join(map(escaped, [*texts[:SHOWN_LINES], *more]))
        yield (
            f'<g><title>{title}</title><rect class="printed" x="{place}" y="{y + 4}" width="1.5"'
            f' height="{PROGRAM_HEIGHT - 8}"/></g>'
        )
    if program.exit_code is not None:
        kind = ' class="wrong"' if program.own_exit_code else ""
        yield (
            f'<text{kind} x="{end - 12}" y="{y + 15}" text-anchor="end">'
            f"exit code {program.exit_code}</text>"
        )


def _rate(times_ns: Sequence[int], caption: str, axis: Axis, top: float) -> Iterator[str]:
    """Draw the number of events over time."""
    seconds = (axis.ended_ns - axis.begun_ns) / S
    # At most 2400 steps, as more are not visible.
    step_ns = 100 * MS if seconds <= 60 else 250 * MS * math.ceil(seconds / 600)
    counts = {
        number: len(list(answers))
        for number, answers in groupby((at - axis.begun_ns) // step_ns for at in times_ns)
    }
    base, peak = top + CHART_HEIGHT, max(counts.values(), default=0)
    yield f'<text class="faint" x="{LEFT}" y="{top - 10}">{caption}</text>'
    yield f'<path class="line" d="M{LEFT} {base}H{RIGHT}"/>'
    if not peak:
        return
    mark = _round_below(peak * S / step_ns)
    y = round(base - CHART_HEIGHT * mark * step_ns / S / peak, 1)
    yield f'<path class="line" d="M{LEFT} {y}H{RIGHT}"/>'
    yield f'<text class="faint" x="{LEFT - 8}" y="{y + 4}" text-anchor="end">{mark:,.0f}</text>'
    steps = "".join(
        f"V{base - CHART_HEIGHT * counts.get(number, 0) / peak:.1f}"
        f"H{axis.x(axis.begun_ns + (number + 1) * step_ns)}"
        for number in range(max(counts) + 1)
    )
    yield f'<path class="acks" d="M{LEFT} {base}{steps}V{base}Z"/>'


def _seconds(axis: Axis, bottom: float) -> Iterator[str]:
    """Draw the marks of the time axis, at most about a dozen."""
    seconds = (axis.ended_ns - axis.begun_ns) / S
    steps = (1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1200, 1800)
    step = next((s for s in steps if seconds / s <= 12), 3600 * math.ceil(seconds / 3600 / 12))
    for second in range(0, int(seconds) + 1, step):
        x = axis.x(axis.begun_ns + second * S)
        yield f'<path class="line" d="M{x} {TOP}V{bottom - 4}"/>'
        yield f'<text class="faint" x="{x}" y="{bottom + 8}" text-anchor="middle">{second} s</text>'


def _violations(record: RunRecord) -> Iterator[str]:
    if record.violations:
        count = len(record.violations)
        yield (
            f"<g><title>{escaped('; '.join(record.violations))}</title>"
            f'<text class="wrong" x="{RIGHT}" y="14" text-anchor="end">&#10005; {count}'
            f" violation{'s' if count > 1 else ''}</text></g>"
        )


def _round_below(number: float) -> float:
    """Return the largest of 1, 2, 5, 10, 20 ... that is not above a number."""
    power = 10.0 ** math.floor(math.log10(number))
    return max(power * digit for digit in (1, 2, 5) if power * digit <= number)
