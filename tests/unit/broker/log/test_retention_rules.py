"""Rules of retention: age, hour and disk; the clock; their keys."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.broker.config.load import BrokerConfig, load_config
from ledgermq.broker.log.retention_rules import (
    AgeClock,
    RetentionRules,
    local_hour,
)

HOUR_MS = 3_600_000
NOW_MS = 1_000 * HOUR_MS
RULES = RetentionRules(
    reserved_hours=72,
    delete_when=(4,),
    file_bytes=1 << 30,
    max_files=10,
)


def going(ages_h: list[float], *, hour: int = 4, excess: float = 0, **rules: Any) -> int:
    """How many files of these ages in hours go; `excess` is in files."""
    times = [NOW_MS - int(age * HOUR_MS) for age in ages_h]
    return replace(RULES, **rules).count_expired(times, NOW_MS, hour, int(excess * 2**30))


@pytest.mark.parametrize(
    ("ages_h", "expected"),
    [
        pytest.param([], 0, id="no file"),
        pytest.param([999], 0, id="the last file stays"),
        pytest.param([999, 999], 1, id="but not the one before"),
        pytest.param([73, 71, 0], 1, id="old enough"),
        pytest.param([72, 1], 1, id="just old enough"),
        pytest.param([71.9, 1], 0, id="too young"),
        pytest.param([90, 80, 75, 10, 0], 3, id="several"),
        pytest.param([90, 10, 75, 0], 1, id="none behind one that stays"),
        pytest.param([999] * 30, 10, id="a few at a time"),
    ],
)
def test_files_expire_by_age(ages_h: list[float], expected: int) -> None:
    assert going(ages_h) == expected


@pytest.mark.parametrize(
    ("more", "goes"),
    [
        pytest.param({"hour": 5}, False, id="another hour"),
        pytest.param({"hour": 16, "delete_when": (4, 16)}, True, id="one of the hours"),
        pytest.param({"delete_when": ()}, False, id="no hour at all"),
        pytest.param({"hour": None}, True, id="an operator asked for it, or a full disk"),
    ],
)
def test_expired_files_are_removed_at_certain_hours_or_on_a_full_disk(
    more: dict[str, Any], goes: bool
) -> None:
    assert going([100, 0], **more) == goes


@pytest.mark.parametrize(
    ("ages_h", "more", "expected"),
    [
        pytest.param([1, 1, 0], {"excess": 0.01}, 1, id="young ones too"),
        pytest.param([1] * 30, {"excess": 2.1, "hour": 5}, 3, id="at any hour"),
        pytest.param([99, 99, 1, 0], {"excess": 1}, 2, id="old ones count"),
        pytest.param([1] * 30, {"excess": 20}, 10, id="a few at a time"),
        pytest.param([1] * 30, {"excess": 20, "max_files": 3}, 3, id="fewer"),
        pytest.param([1], {"excess": 1}, 0, id="never the last"),
        pytest.param([], {"excess": 1}, 0, id="no file"),
    ],
)
def test_a_nearly_full_disk(ages_h: list[float], more: dict[str, Any], expected: int) -> None:
    assert going(ages_h, **more) == expected


def test_the_hour_is_a_local_one() -> None:
    hours = {local_hour(NOW_MS + n * HOUR_MS) for n in range(24)}
    assert hours == set(range(24))


# --- the clock --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored_before_h", "moves", "age_h"),
    [
        pytest.param(0, [("pass", 50)], 50, id="time passes"),
        pytest.param(0, [("step", 96), ("pass", 1)], 1, id="a step does not count"),
        pytest.param(0, [("step", 96), ("pass", 72)], 168, id="until all is old enough"),
        pytest.param(0, [("step", 96), ("step", -96), ("pass", 1)], 1, id="a step and back"),
        pytest.param(0, [("step", -96), ("pass", 1)], -95, id="back"),
        pytest.param(0, [("step", 50), ("pass", 40), ("step", 50), ("pass", 40)], 80, id="two"),
        pytest.param(96, [("pass", 1)], 1, id="nor does a step before the start"),
        pytest.param(96, [("pass", 72)], 168, id="for as long"),
        pytest.param(-96, [("pass", 1)], 1, id="stored when the clock was ahead"),
    ],
)
def test_files_do_not_age_by_a_step_of_the_clock(
    stored_before_h: int, moves: list[tuple[str, int]], age_h: int
) -> None:
    """`age_h`: of a file of the clock's first moment."""
    now = {"wall": NOW_MS, "mono": 0}
    last_ms = NOW_MS - stored_before_h * HOUR_MS
    clock = AgeClock(lambda: now["wall"], lambda: now["mono"], last_ms)
    first_ms = clock.now_ms(72)
    for what, hours in moves:
        now["wall"] += hours * HOUR_MS
        now["mono"] += hours * HOUR_MS if what == "pass" else 0
        clock.now_ms(72)
    assert clock.now_ms(72) - first_ms == age_h * HOUR_MS


# --- the keys ---------------------------------------------------------------------------------

KEYS = "enableDLegerCommitLog=true\ndLegerGroup=G\ndLegerPeers=n0-a:1\ndLegerSelfId=n0\n"


def configured(tmp_path: Path, text: str) -> BrokerConfig:
    path = tmp_path / "broker.conf"
    path.write_text(KEYS + text)
    return load_config(path, {}, {})[0]


def test_retention_keys_and_their_defaults(tmp_path: Path) -> None:
    config = configured(tmp_path, "")
    assert (config.file_reserved_hours, config.delete_when) == (72, ("04",))
    assert config.disk_max_used_percent == 75
    config = configured(
        tmp_path, "fileReservedTime=48\ndeleteWhen=04;16\ndiskMaxUsedSpaceRatio=88\n"
    )
    assert (config.file_reserved_hours, config.delete_when) == (48, ("04", "16"))
    assert config.disk_max_used_percent == 88


def test_retention_rules_are_read_from_the_configuration(tmp_path: Path) -> None:
    assert RetentionRules.of(configured(tmp_path, "")) == RULES
    text = "fileReservedTime=48\ndeleteWhen=04;16\ndeleteFileBatchMax=3\n"
    assert RetentionRules.of(configured(tmp_path, text)) == RetentionRules(
        reserved_hours=48,
        delete_when=(4, 16),
        file_bytes=1 << 30,
        max_files=3,
    )


@pytest.mark.parametrize("value", ["24", "4,5", "noon", "-1", "4 5"])
def test_invalid_hour_is_refused(tmp_path: Path, value: str) -> None:
    with pytest.raises(CallerError, match="deleteWhen"):
        configured(tmp_path, f"deleteWhen={value}\n")
