"""Draws the latency of a run's sends under its faults, as a part of its picture. No I/O."""

import math
from collections.abc import Iterator

from .axis import LEFT, RIGHT, Axis
from .record import RunRecord, SendSeen

HEIGHT = 112
_CAPTION = 18
# The logarithmic scale spans these powers of ten, in ms.
_MARKS = {0: "1 ms", 1: "10 ms", 2: "100 ms", 3: "1 s", 4: "10 s"}
# The slowest send within this width is drawn.
_DOT = 2


def latency_plot(record: RunRecord, axis: Axis, y: float) -> Iterator[str]:
    """Draw a dot at the start of each slowest send, and shade the times of the faults."""
    top, base = y + _CAPTION, y + HEIGHT - 4

    def height_of(ms: float) -> float:
        share = min(1.0, math.log10(max(ms, 1.0)) / max(_MARKS))
        return round(base - (base - top) * share, 1)

    yield f'<text class="faint" x="{LEFT}" y="{y + 11}">latency of the slowest sends</text>'
    for fault in record.faults:
        x = axis.x(fault.begun_ns)
        width = max(1.0, round(axis.x(fault.healed_ns) - x, 1))
        yield f'<rect class="stall" x="{x}" y="{top}" width="{width}" height="{base - top}"/>'
    for power, text in _MARKS.items():
        level = height_of(10**power)
        yield (
            f'<path class="line" d="M{LEFT} {level}H{RIGHT}"/>'
            f'<text class="faint" x="{LEFT - 8}" y="{level + 4}" text-anchor="end">{text}</text>'
        )
    slowest: dict[tuple[int, bool], SendSeen] = {}
    for send in record.slowest_sends.values():
        column = int(axis.x(send.begun_ns) // _DOT), send.is_acknowledged
        slowest[column] = max(send, slowest.get(column, send))
    for kind, is_acknowledged in (("sent", True), ("failed", False)):
        dots = "".join(
            f"M{axis.x(send.begun_ns)} {height_of(send.ms)}h0"
            for send in slowest.values()
            if send.is_acknowledged == is_acknowledged
        )
        if dots:
            yield f'<path class="{kind}" d="{dots}"/>'
