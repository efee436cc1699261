"""Numbers and times as pages show them, axes of charts, and texts in two languages."""

import re
import string
from pathlib import Path

import pytest

from ledgermq.dashboard import charts
from ledgermq.dashboard.formats import duration, moment, rate, seconds, size
from ledgermq.dashboard.texts import LANGUAGES, catalogue, preferred, translator

FOLDER = Path(__file__).resolve().parents[3] / "ledgermq" / "dashboard"
MINUTE_MS = 60_000


@pytest.mark.parametrize(
    ("shown", "text"),
    [
        (rate(0), "0"),
        (rate(0.42), "0.4"),
        (rate(12345.6), "12,346"),
        (size(1023), "1023 B"),
        (size(1536), "1.5 KB"),
        (size(3 << 40), "3.0 TB"),
        (duration(450), "450 ms"),
        (duration(1500), "1.5 s"),
        (duration(600_000), "10 min"),
        (duration(5 * 3_600_000), "5 h"),
        (duration(3 * 86_400_000), "3 d"),
        (moment(0), "\N{EN DASH}"),
    ],
)
def test_formats(shown: str, text: str) -> None:
    assert shown == text


def test_axes() -> None:
    now_ms = 100 * MINUTE_MS
    assert charts.begin_of([[], []], now_ms) == now_ms - 5 * MINUTE_MS
    assert charts.begin_of([[(80 * MINUTE_MS, 1)]], now_ms) == 80 * MINUTE_MS
    assert charts.begin_of([[(0, 1)]], now_ms) == now_ms - 60 * MINUTE_MS
    ends = [charts.scale_end([[(0, value)]]) for value in (0, 4, 5, 11, 26, 99, 100, 101)]
    assert ends == [4, 4, 5, 20, 50, 100, 100, 200]
    assert [place for place, _ in charts.time_ticks(0, 5 * MINUTE_MS)] == [0, 20, 40, 60, 80]


def test_a_pause_is_a_gap_in_the_line() -> None:
    points = [(0, 0.0), (10_000, 5.0), (200_000, 10.0)]
    assert charts.line_path(points, 0, 200_000, 10) == "M0.0 160.0L30.0 80.0M600.0 0.0"


def test_how_fast_a_total_grew() -> None:
    totals = [(ms, ms / 100) for ms in range(0, 5000, 500)] + [(5000, 45.0), (6000, 45.0)]
    assert charts.growth_per_second(totals, 1000, 6000) == [
        (2000, 10.0),
        (3000, 10.0),
        (4000, 10.0),
        (5000, 5.0),
        (6000, 0.0),
    ]
    many = charts.growth_per_second([(ms, 0.0) for ms in range(0, 900_000, 500)], 0, 900_000)
    assert len(many) <= 200


def names_in(text: str) -> set[str]:
    return {name for _, name, _, _ in string.Formatter().parse(text) if name}


def test_each_text_has_the_same_values_in_both_languages() -> None:
    for name, texts in catalogue().items():
        assert len({frozenset(names_in(text)) - {"s"} for text in texts.values()}) == 1, name
        assert all(texts.values()), name


def test_each_text_is_used_and_exists() -> None:
    files = [*FOLDER.rglob("*.py"), *FOLDER.rglob("*.html")]
    sources = "".join(file.read_text() for file in files)
    called = set(re.findall(r"""\bt\(["'](\w+)["'](?! ~)""", sources))
    assert called <= set(catalogue())
    # Names that are put together: f"role_{broker.role}".
    beginnings = tuple(set(re.findall(r"""\bt\(f["'](\w+)\{""", sources)))
    quoted = set(re.findall(r"""["'](\w+)["']""", sources))
    assert {n for n in catalogue() if not n.startswith(beginnings)} <= called | quoted


def test_the_browsers_language() -> None:
    assert [preferred(text) for text in ("zh-CN,zh;q=0.9", "de,zh;q=0.5", "fr", "")] == [
        "zh",
        "zh",
        "en",
        "en",
    ]
    assert set(LANGUAGES) == {"en", "zh"}


@pytest.mark.parametrize(("span_ms", "text"), [(3, "< 0.1 s"), (512, "0.5 s"), (1540, "1.5 s")])
def test_a_time_without_a_leader_has_tenths(span_ms: int, text: str) -> None:
    assert seconds(span_ms) == text


def test_english_nouns_follow_their_count() -> None:
    t = translator("en")
    shown = [t("moved", count=count).split()[-1] for count in (1, 2, 11, "1,001", "at most 1")]
    assert shown == ["queue.", "queues.", "queues.", "queues.", "queue."]
