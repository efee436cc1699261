"""Turns points into the paths of an SVG."""

from collections.abc import Collection, Sequence

from .formats import in_zone

Points = Sequence[tuple[int, float]]

WIDTH, HEIGHT = 600, 160
_MINUTE_MS = 60_000
_HOUR_MS = 60 * _MINUTE_MS
_SHORTEST_MS = 5 * _MINUTE_MS
# A longer pause between two points is a gap in the line: nothing was measured.
_GAP_MS = _MINUTE_MS
_STEPS = (1, 2, 2.5, 5, 10)
_TICK_MINUTES = (1, 2, 5, 10, 15)
_MOST_TICKS = 6
_MOST_RATES = 200


def begin_of(lines: Collection[Points], now_ms: int) -> int:
    """Return where the time axis begins: at the first point, 5 minutes to an hour ago."""
    first_ms = min((points[0][0] for points in lines if points), default=now_ms)
    return min(max(first_ms, now_ms - _HOUR_MS), now_ms - _SHORTEST_MS)


def scale_end(lines: Collection[Points]) -> float:
    """Return the round number at which the axis for the values ends."""
    highest = max((value for points in lines for _, value in points), default=0)
    if highest <= 4:
        return 4
    magnitude = 10.0 ** (len(str(int(highest))) - 1)
    return next(step * magnitude for step in _STEPS if highest <= step * magnitude)


def line_path(points: Points, begin_ms: int, now_ms: int, end: float) -> str:
    """Return the path of a line."""
    shown = [point for point in points if point[0] >= begin_ms]
    path = []
    for number, (ms, value) in enumerate(shown):
        x = WIDTH * (ms - begin_ms) / (now_ms - begin_ms)
        goes_on = number and ms - shown[number - 1][0] <= _GAP_MS
        path.append(f"{'L' if goes_on else 'M'}{x:.1f} {HEIGHT * (1 - value / end):.1f}")
    return "".join(path)


def growth_per_second(totals: Points, begin_ms: int, end_ms: int) -> list[tuple[int, float]]:
    """Return how fast a total grew, as at most `_MOST_RATES` points of a second or more."""
    step_ms = max(1000, (end_ms - begin_ms) // _MOST_RATES)
    found: list[tuple[int, float]] = []
    before: tuple[int, float] | None = None
    for ms, total in totals:
        if ms < begin_ms or (before and ms - before[0] < step_ms):
            continue
        if before:
            found.append((ms, max(0.0, total - before[1]) * 1000 / (ms - before[0])))
        before = ms, total
    return found


def time_ticks(begin_ms: int, end_ms: int) -> list[tuple[float, str]]:
    """Return the times for an axis: place in percent, and "14:30"; the end has no room for one."""
    minutes = (end_ms - begin_ms) / _MINUTE_MS
    step_ms = _MINUTE_MS * next(
        (m for m in _TICK_MINUTES if minutes / m <= _MOST_TICKS), _TICK_MINUTES[-1]
    )
    return [
        (100 * (ms - begin_ms) / (end_ms - begin_ms), _clock(ms))
        for ms in range(
            -(-begin_ms // step_ms) * step_ms, end_ms - (end_ms - begin_ms) // 40, step_ms
        )
    ]


def _clock(at_ms: int) -> str:
    return f"{in_zone(at_ms):%H:%M}"
