"""Draws the rate of a benchmark over time as SVG."""

from collections.abc import Sequence

_WIDTH, _HEIGHT, _LEFT, _TOP = 800, 300, 80, 40


def rate_chart(title: str, rates: Sequence[float], interval_s: float) -> str:
    """Return an SVG document with one point for each interval; `rates` are messages per second."""
    most = max(rates, default=0.0) or 1.0
    step = _WIDTH / max(len(rates) - 1, 1)
    points = " ".join(
        f"{_LEFT + i * step:.1f},{_TOP + _HEIGHT * (1 - rate / most):.1f}"
        for i, rate in enumerate(rates)
    )
    bottom, right = _TOP + _HEIGHT, _LEFT + _WIDTH
    texts = (
        (_LEFT, _TOP - 16, "start", title),
        (_LEFT - 8, _TOP + 5, "end", f"{most:.0f}/s"),
        (_LEFT - 8, bottom, "end", "0"),
        (right, bottom + 20, "end", f"{len(rates) * interval_s:.0f} s"),
    )
    labels = "".join(
        f'<text x="{x}" y="{y}" text-anchor="{anchor}">{_escaped(text)}</text>\n'
        for x, y, anchor, text in texts
    )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{right + 40}" height="{bottom + 40}"'
        ' font-family="sans-serif" font-size="13">\n'
        '<rect width="100%" height="100%" fill="white"/>\n'
        f'<path d="M{_LEFT} {_TOP}V{bottom}H{right}" stroke="gray" fill="none"/>\n'
        f'<polyline points="{points}" stroke="#d73a49" stroke-width="2" fill="none"/>\n'
        f"{labels}</svg>\n"
    )


def _escaped(text: str) -> str:
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
