"""Numbers, sizes and times as pages show them."""

from contextlib import suppress
from contextvars import ContextVar
from datetime import UTC, datetime
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from ledgermq.base.clock import wall_ms

NOTHING = "\N{EN DASH}"
_zone: ContextVar[ZoneInfo | None] = ContextVar("zone", default=None)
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


def use_zone(name: str) -> None:
    """Use the browser's zone for the rest of this task; without it, this machine's applies."""
    with suppress(ZoneInfoNotFoundError, ValueError, OSError):
        _zone.set(ZoneInfo(name))


def in_zone(at_ms: int) -> datetime:
    """Return a time in the zone in use."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).astimezone(_zone.get())


def zone_name() -> str:
    """Describe the zone in use, as "Asia/Shanghai, UTC+08:00"."""
    zone = _zone.get()
    offset = f"UTC{in_zone(wall_ms()).isoformat()[-6:]}"
    return f"{zone.key}, {offset}" if zone else offset


def parse_time(text: str) -> int:
    """Return ms since 1970 for a time of the zone in use; raise ValueError or OverflowError."""
    found = datetime.fromisoformat(text)
    return int(found.replace(tzinfo=found.tzinfo or _zone.get()).timestamp() * 1000)


def moment(at_ms: int) -> str:
    """Format a time as "2025-11-21 09:30:00+08:00", or `NOTHING`."""
    return in_zone(at_ms).isoformat(" ", "seconds") if at_ms > 0 else NOTHING


def time_of_day(at_ms: int) -> str:
    """Format a time of today as "09:30:00", and any other like `moment`; pages name the zone."""
    is_today = in_zone(at_ms).date() == in_zone(wall_ms()).date()
    return f"{in_zone(at_ms):%H:%M:%S}" if is_today else moment(at_ms)


def hex_lines(data: bytes) -> str:
    """Format bytes in lines of 16: their offset, their digits, and their ASCII letters."""
    parts = ((at, data[at : at + 16]) for at in range(0, len(data), 16))
    return "\n".join(
        f"{at:08x}  {part.hex(' '):47}  {''.join(chr(b) if 32 <= b < 127 else '.' for b in part)}"
        for at, part in parts
    )


def seconds(span_ms: int) -> str:
    """Format "142.0 s", for a time that is known only to a tenth of a second."""
    if span_ms < 100:
        return "< 0.1 s"
    return f"{span_ms / 1000:,.1f} s"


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
