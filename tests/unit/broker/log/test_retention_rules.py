"""Rules of retention: age, hour and disk; the clock; their keys."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.config.load import BrokerConfig, load_config
from ledgermq.broker.log.holds import Hold, Unread
from ledgermq.broker.retention.cleaning.age_clock import (
    AgeClock,
    LogFile,
    Measurements,
    decide,
    local_hour,
)
from ledgermq.broker.retention.room.limits import DiskLimits, DiskUse
from ledgermq.dledger.raft.disks import DiskReport

HOUR_MS = 3_600_000
NOW_MS = 1_000 * HOUR_MS
GIB = 1 << 30
CONFIG = BrokerConfig()


def measured(ages_h: list[float], *holds: Hold, hour: int = 4, excess: float = 0) -> Measurements:
    """A log with files of these ages in hours, on a disk of 100 files; `excess` is in files."""
    files = [LogFile(n * GIB, NOW_MS - int(h * HOUR_MS)) for n, h in enumerate(ages_h[:-1], 1)]
    used = int((85 + excess) * GIB) if excess else len(ages_h) * GIB
    use = DiskUse(used, 100 * GIB - used)
    return Measurements(
        files,
        begin_pos=0,
        end_pos=len(ages_h) * GIB,
        now_ms=NOW_MS,
        steady_ms=0,
        expired_ms=NOW_MS - 72 * HOUR_MS,
        unheld_ms=NOW_MS - 14 * 24 * HOUR_MS,
        hour=hour,
        needed_bytes=int(excess * GIB),
        use=use,
        limits=DiskLimits.of(CONFIG, use),
        is_near=excess > 0,
        unread=Unread(holds),
    )


def going(ages_h: list[float], *, hour: int = 4, excess: float = 0, **keys: Any) -> int:
    """How many files of these ages go."""
    return decide(replace(CONFIG, **keys), measured(ages_h, hour=hour, excess=excess)).files


def hold(file: float, age_h: float, topic: str = "Orders", **more: Any) -> Hold:
    return Hold("billing", topic, int(file * GIB), NOW_MS - int(age_h * HOUR_MS), **more)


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
        pytest.param([1] * 30, {"excess": 20, "delete_file_batch_max": 3}, 3, id="fewer"),
        pytest.param([1], {"excess": 1}, 0, id="never the last"),
        pytest.param([], {"excess": 1}, 0, id="no file"),
    ],
)
def test_a_nearly_full_disk(ages_h: list[float], more: dict[str, Any], expected: int) -> None:
    assert going(ages_h, **more) == expected


@pytest.mark.parametrize(
    ("age_h", "excess", "is_weak", "files", "closed"),
    [
        pytest.param(335, 0, False, 1, False, id="against age"),
        pytest.param(336, 0, False, 5, False, id="for 14 days"),
        pytest.param(71, 2, False, 1, True, id="against a full disk"),
        pytest.param(71, 1, False, 1, False, id="read files give enough room"),
        pytest.param(72, 2, False, 2, False, id="older than the retention"),
        pytest.param(-999, 0, False, 5, False, id="stored when a clock was ahead"),
        pytest.param(335, 0, True, 1, False, id="dead letters against age"),
        pytest.param(1, 2, True, 2, False, id="dead letters yield what the disk needs"),
    ],
)
def test_unread_messages_keep_their_file(
    age_h: int, excess: int, is_weak: bool, files: int, closed: bool
) -> None:
    action = decide(CONFIG, measured([400] * 6, hold(1.5, age_h, is_weak=is_weak), excess=excess))
    assert (action.files, action.refusals.topics) == (files, {"Orders"} if closed else set())


def test_old_holds_and_dead_letters_yield_also_if_young_files_must_stay() -> None:
    config = replace(CONFIG, clean_file_forcibly_enable=False)
    m = measured([90, 90, 90, 1, 0], hold(0, 90), hold(1, 90, is_weak=True), excess=2)
    assert decide(config, m).files == 2


def test_a_group_that_keeps_up_keeps_its_file_and_closes_no_topic() -> None:
    action = decide(CONFIG, measured([1, 0], hold(0.9, 0), excess=1)._replace(end_pos=GIB + 1))
    assert (action.files, action.refusals.topics, action.warnings) == (0, set(), [])


def test_a_busy_topic_leaves_room_for_the_sends_of_the_worker() -> None:
    def step(last, *, clicks: float, invoices: float = 0, received: float = 0):
        held = hold(0, 1, received_bytes=int(received * GIB))
        stored = {"Clicks": int(clicks * GIB), "Invoices": int(invoices * GIB)}
        m = measured([1] * 85, excess=0.01 + clicks + invoices)
        return decide(CONFIG, m._replace(unread=Unread([held], stored), shortage=last))

    start = step(None, clicks=0).shortage
    assert step(start, clicks=2).refusals.topics == {"Orders"}
    later = step(start, clicks=3)
    assert later.refusals.topics == {"Orders", "Clicks"}
    working = step(later.shortage, clicks=3, invoices=1.9, received=1.9)
    assert working.refusals.topics == {"Orders", "Clicks"}
    assert "Invoices" in step(later.shortage, clicks=3, invoices=1.9).refusals.topics


@pytest.mark.parametrize("is_full", [False, True])
def test_a_full_disk_of_the_majority_refuses_all_sends_only_for_a_hold(is_full: bool) -> None:
    majority = DiskReport(is_full, percent=100 if is_full else 87)
    for holds in [hold(0, 1)], []:
        m = measured([1] * 9, *holds, excess=1)._replace(majority=majority)
        assert decide(CONFIG, m).refusals.is_total == (is_full and bool(holds))


@pytest.mark.parametrize(
    ("log_percent", "followers_percent", "hands_over"),
    [
        pytest.param(9, 9, True, id="other files fill the disk"),
        pytest.param(70, 72, True, id="even beside a large log"),
        pytest.param(80, 25, False, id="the disk is smaller"),
        pytest.param(9, 76, False, id="the followers have little room"),
    ],
)
def test_an_early_removal_waits_for_a_hand_over(
    log_percent: int, followers_percent: int, hands_over: bool
) -> None:
    majority = DiskReport(percent=followers_percent)
    m = measured([1] * log_percent, excess=2)._replace(majority=majority)
    first = decide(CONFIG, m)
    assert (first.hands_over, first.files) == (hands_over, 0 if hands_over else 2)
    later = decide(CONFIG, m._replace(steady_ms=3000, shortage=first.shortage))
    assert (later.files, later.refusals.topics) == (2, set())


@pytest.mark.parametrize(("notes", "warns", "closes"), [(60, 0, 0), (70, 1, 0), (86, 1, 1)])
def test_the_notes_of_a_drain_must_fit(notes: int, warns: int, closes: int) -> None:
    heavy, light = hold(0, 1, note_bytes=notes * GIB), hold(29, 0, "Mails", note_bytes=1000)
    action = decide(CONFIG, measured([1] * 30, heavy, light))
    assert (action.warnings, [*action.refusals.topics]) == ([heavy] * warns, ["Orders"] * closes)


def test_a_filling_disk_warns_of_the_holds_in_its_oldest_files() -> None:
    m = measured([1] * 80, old := hold(19, 1), hold(21, 1, "Mails"))
    assert decide(CONFIG, m).warnings == []
    assert decide(CONFIG, m._replace(is_near=True)).warnings == [old]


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
