"""Numbers, sizes and times as pages show them."""

from datetime import datetime

NOTHING = "\N{EN DASH}"
_UNITS = ("B", "KB", "MB", "GB", "TB", "PB")


def rate(per_second: float) -> str:
    """Format "12,345" or "0.4" per second."""
    return f"{per_second:,.0f}" if per_second >= 10 or not per_second else f"{per_second:.1f}"


def size(count: float) -> str:
    """Format bytes as "1.5 MB"."""
    unit = 0
    while count >= 1024 and unit < len(_UNITS) - 1:
        count, unit = count / 1024, unit + 1
    return f"{count:.0f} {_UNITS[unit]}" if unit == 0 else f"{count:.1f} {_UNITS[unit]}"


def moment(at_ms: int) -> str:
    """Format a time of this machine's zone as "2025-11-21 09:30:00", or `NOTHING`."""
    if at_ms <= 0:
        return NOTHING
    return f"{datetime.fromtimestamp(at_ms / 1000).astimezone():%Y-%m-%d %H:%M:%S}"


def time_of_day(at_ms: int) -> str:
    """Format a time of today as "09:30:00", and any other like `moment`."""
    return moment(at_ms).removeprefix(f"{datetime.now().astimezone():%Y-%m-%d} ")


def seconds(span_ms: int) -> str:
    """Like `duration`, for a time that is known only to a tenth of a second."""
    if span_ms < 100:
        return "< 0.1 s"
    return f"{span_ms / 1000:.1f} s" if span_ms < 1000 else duration(span_ms)


def duration(span_ms: float) -> str:
    """Format "450 ms", "1.5 s", "12 min", "5 h" or "2 d"."""
    if span_ms < 1000:
        return f"{span_ms:.0f} ms"
    if span_ms < 120_000:
        return f"{span_ms / 1000:.1f} s"
    minutes = span_ms / 60_000
    if minutes < 120:
        return f"{minutes:.0f} min"
    return f"{minutes / 60:.0f} h" if minutes < 48 * 60 else f"{minutes / 1440:.0f} d"
