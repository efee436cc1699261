"""The policy of retention, the clock by which messages age, and their keys."""

import math
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.config.load import BrokerConfig, load_config
from ledgermq.broker.log.room import Append
from ledgermq.broker.retention.cleaning.age_clock import AgeClock, local_hour
from ledgermq.broker.retention.cleaning.progress import Progress
from ledgermq.broker.retention.room import neighbours
from ledgermq.broker.retention.room.disks import Disk, Measured, divide
from ledgermq.broker.retention.room.floors import Demands, floors
from ledgermq.broker.retention.room.holds import (
    WAITING_TOPICS,
    Hold,
    Sample,
    Strength,
    Unread,
    Waiting,
)
from ledgermq.broker.retention.room.policy import (
    LogFile,
    Measurements,
    decide,
    headrooms,
    survey_scope,
    wants_survey,
)

HOUR_MS = 3_600_000
NOW_MS = 1_000 * HOUR_MS
GIB = 1 << 30
CONFIG = BrokerConfig()


def disk(log_gib: float, used_gib: float, size_gib: int = 100) -> Disk:
    report = Measured(size_gib * GIB, int((size_gib - used_gib) * GIB), 0, 0, int(log_gib * GIB))
    return divide(CONFIG, [report])[0]


def measured(ages_h: list[float], *holds: Hold, hour: int = 4, excess: float = 0) -> Measurements:
    """A log with files of these ages in hours, on a disk of 100 files; `excess` is in files.

    Each held message has 1 MiB.
    """
    files = [LogFile(n * GIB, NOW_MS - int(h * HOUR_MS)) for n, h in enumerate(ages_h[:-1], 1)]
    sizes = {hold.topic: hold.number << 20 for hold in holds if hold.young_pos < math.inf}
    return Measurements(
        files,
        begin_pos=0,
        log_bytes=len(ages_h) * GIB,
        now_ms=NOW_MS,
        expired_ms=NOW_MS - 72 * HOUR_MS,
        unheld_ms=NOW_MS - 14 * 24 * HOUR_MS,
        hour=hour,
        disks=[disk(len(ages_h), 85 + excess if excess else len(ages_h))],
        unread=Unread(holds, sizes),
    )


def going(ages_h: list[float], *, hour: int = 4, excess: float = 0, **keys: Any) -> int:
    """How many files of these ages go."""
    return decide(replace(CONFIG, **keys), measured(ages_h, hour=hour, excess=excess)).files


def hold(
    file: float,
    topic: str = "Orders",
    strength: Strength = Strength.BACKLOG,
    *,
    gib: float = 0.001,
    is_young: bool = True,
) -> Hold:
    pos = int(file * GIB)
    return Hold(topic, strength, pos, pos if is_young else math.inf, int(gib * 1024))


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


@pytest.mark.parametrize("strength", Strength)
@pytest.mark.parametrize("age_h", [335, 336])
def test_unread_messages_stay_for_14_days_while_the_disk_has_room(
    age_h: int, strength: Strength
) -> None:
    held = hold(1.5, strength=strength, is_young=strength is Strength.KEPT)
    action = decide(CONFIG, measured([age_h] * 6, held))
    assert action.files == (1 if age_h < 336 or strength is Strength.KEPT else 5)
    assert (action.closed, action.blocking, action.warnings) == (set(), [], [])


def test_a_disk_with_room_copies_nothing() -> None:
    assert decide(CONFIG, measured([1] * 70, hold(0, gib=30))).files == 0


@pytest.mark.parametrize(
    ("held", "may_carry", "files", "is_closed"),
    [
        pytest.param(hold(1.5), True, 3, False, id="a backlog is carried"),
        pytest.param(hold(1.5), False, 1, True, id="or keeps its file"),
        pytest.param(hold(3.5), False, 3, False, id="read files give enough room"),
        pytest.param(hold(1.5, is_young=False), False, 3, False, id="older than 72 hours"),
        pytest.param(hold(1.5, strength=Strength.UNCLAIMED), False, 3, False, id="dead letters"),
        pytest.param(hold(1.5, strength=Strength.KEPT), False, 1, True, id="keep.unread.for"),
    ],
)
def test_a_disk_that_needs_room(held: Hold, may_carry: bool, files: int, is_closed: bool) -> None:
    action = decide(CONFIG, measured([1] * 88, held, excess=2.5)._replace(may_carry=may_carry))
    assert (action.files, action.carries) == (files, may_carry)
    assert (action.closed, action.blocking) == (({"Orders"}, [held]) if is_closed else (set(), []))


@pytest.mark.parametrize(("size_gib", "carries"), [(2, False), (3, True)])
def test_carrying_needs_three_files_on_each_disk(size_gib: int, carries: bool) -> None:
    disks = [disk(1, 1), disk(1, 1), disk(1, 1, size_gib)]
    assert decide(CONFIG, measured([0])._replace(disks=disks, quorum=2)).carries == carries


@pytest.mark.parametrize("strength", [Strength.UNCLAIMED, Strength.BACKLOG, Strength.KEPT])
@pytest.mark.parametrize(
    ("gib", "warns", "closes"), [(31, 0, 0), (32, 1, 0), (63, 1, 0), (64, 1, 1)]
)
def test_a_topic_is_refused_at_three_quarters_of_the_room_and_named_at_half_of_that(
    strength: Strength, gib: int, warns: int, closes: int
) -> None:
    large, small = hold(0, strength=strength, gib=gib), hold(0, "Mails")
    action = decide(CONFIG, measured([1] * 70, large, small))
    assert action.room == 85 * GIB
    assert (action.warnings, [*action.closed]) == ([large] * warns, ["Orders"] * closes)


def test_several_backlogs_are_refused_before_a_small_topic() -> None:
    holds = [hold(0, topic, gib=24) for topic in "ABC"]
    assert decide(CONFIG, measured([1] * 80, *holds, hold(0, "Mails"))).closed == set("ABC")


def test_old_unread_messages_refuse_no_send() -> None:
    action = decide(CONFIG, measured([73] * 86, hold(0, gib=86, is_young=False), excess=1))
    assert (action.files, action.closed) == (1, set())


@pytest.mark.parametrize(("gib", "is_closed"), [(63, False), (64, True)])
def test_delayed_messages_count_as_one_topic(gib: int, is_closed: bool) -> None:
    m = measured([1] * 70)._replace(unread=Unread(waiting=Waiting(1000, gib * GIB)))
    assert decide(CONFIG, m).closed == set(WAITING_TOPICS * is_closed)


@pytest.mark.parametrize(
    ("gib", "uses_sample", "is_applied"), [(13, False, True), (1, False, False), (1, True, True)]
)
def test_the_sample_counts_only_for_waiting_messages_that_matter(gib, uses_sample, is_applied):
    waiting = Waiting(1600, gib * GIB, sample=Sample(gib * GIB, gib * GIB, None))
    m = measured([1] * 70)._replace(unread=Unread(waiting=waiting), uses_sample=uses_sample)
    action = decide(CONFIG, m)
    counted = action.unread.waiting
    assert (counted.number, counted.discarded) == ((100, gib * GIB) if is_applied else (1600, 0))
    assert action.uses_sample == is_applied


@pytest.mark.parametrize("is_stuck", [False, True])
def test_holders_are_helpers_only_while_their_file_is_blocked(is_stuck: bool) -> None:
    m = measured([1] * 86, held := hold(0), excess=0.5)
    m = m._replace(unread=m.unread._replace(helpers={"mail"}), stuck_pos=GIB * is_stuck)
    action = decide(CONFIG, m)
    assert (action.files, action.must_carry, action.blocking) == (1, True, [held] * is_stuck)
    assert list(action.unread.helpers) == ["mail"] * is_stuck


@pytest.mark.parametrize("forcibly", [True, False])
def test_a_new_leader_keeps_the_working_room_until_its_first_survey(forcibly: bool) -> None:
    config = replace(CONFIG, clean_file_forcibly_enable=forcibly)
    action = decide(config, measured([999] * 10)._replace(first_slack=5.0))
    assert (action.files, action.demands) == (0, Demands(GIB, 0 if forcibly else 5, True))


def test_a_survey_does_not_depend_on_the_last_one() -> None:
    m = measured([1] * 86, hold(0, gib=80), excess=1)._replace(uses_sample=True)
    assert survey_scope(CONFIG, m, 0) == survey_scope(CONFIG, measured([1] * 86, excess=1), 0)


def test_a_log_of_only_unread_messages_is_not_copied_in_a_circle() -> None:
    action = decide(CONFIG, measured([1] * 86, held := hold(0, gib=86), excess=1))
    assert (action.files, action.blocking) == (0, [held])


def test_copying_pauses_after_a_pass_of_the_whole_log_has_freed_nothing() -> None:
    m, progress, counts = measured([1] * 86, hold(0, gib=60), excess=0.5), Progress(GIB), []
    for _ in range(87):
        counts.append(decide(CONFIG, m._replace(waste=progress.waste)).files)
        progress.copied(GIB, m.log_bytes, 60 * GIB)
    assert counts == [1] * 86 + [0]


def test_carrying_starts_early_beside_a_fast_writer() -> None:
    m = measured([1] * 80, hold(0, gib=40))
    assert [decide(CONFIG, m._replace(inflow=inflow)).files for inflow in (0, 0.24)] == [0, 5]


def test_the_growth_of_small_messages_in_parcels_is_reserved() -> None:
    m = measured([1] * 80, hold(0, gib=50))
    action = decide(CONFIG, m._replace(unread=m.unread._replace(growth=7 * GIB)))
    assert (decide(CONFIG, m).files, action.files) == (0, 3)
    assert floors(m.disks[0], action.demands, GIB)[Append.SEND] > 17 * GIB


def test_old_holds_yield_also_if_young_files_must_stay() -> None:
    config = replace(CONFIG, clean_file_forcibly_enable=False)
    m = measured([90, 90, 1, 1, 0], hold(0, is_young=False), excess=3)
    assert decide(config, m).files == 2


def test_a_group_that_keeps_up_keeps_its_file_and_closes_no_topic() -> None:
    m = measured([1, 0], hold(0.9), excess=2)._replace(log_bytes=GIB + 1, may_carry=False)
    action = decide(CONFIG, m)
    assert (action.files, action.closed, action.warnings) == (0, set(), [])


@pytest.mark.parametrize(
    ("followers", "room_gib"),
    [
        pytest.param([disk(9, 99), disk(9, 9)], 85, id="other files fill a minority"),
        pytest.param([disk(9, 99), disk(9, 59)], 35, id="other files fill a majority"),
        pytest.param([disk(9, 9, 20), disk(9, 9)], 17, id="one smaller disk"),
        pytest.param([disk(9, 9, 20)._replace(is_up=False), disk(9, 9)], 17, id="which is down"),
    ],
)
def test_the_room_is_that_of_the_smallest_disk_or_of_a_majority(
    followers: list[Disk], room_gib: int
) -> None:
    m = measured([1] * 9)._replace(disks=[disk(9, 9), *followers], quorum=2)
    assert decide(CONFIG, m).room == room_gib * GIB


@pytest.mark.parametrize(("files", "warns"), [(57, False), (58, True)])
def test_a_node_that_cannot_carry_warns_of_a_hold_that_keeps_half_of_the_room(
    files: int, warns: bool
) -> None:
    m = measured([1] * files, old := hold(15), hold(21, "Mails"))._replace(may_carry=False)
    assert decide(CONFIG, m).warnings == [old] * warns


def test_a_survey_runs_before_a_topic_can_have_half_of_its_limit() -> None:
    assert wants_survey(CONFIG, measured([1] * 32), is_due=True)[0]
    assert not wants_survey(CONFIG, measured([1] * 25), is_due=True)[0]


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


def on_shared_disk(log_gib: float, unread_gib: float, reports: str = "") -> Measurements:
    """A log on a disk of 100 files that is 85% full, beside neighbours with these reports."""
    m = measured([1] * int(log_gib), hold(0, gib=unread_gib))
    shared = disk(log_gib, 85)._replace(device=7)
    return m._replace(disks=[shared], neighbours=neighbours.decode(reports))


def report_of(m: Measurements, config: BrokerConfig = CONFIG) -> str:
    return neighbours.encode(decide(config, m).as_neighbour, m.disks)


@pytest.mark.parametrize(
    ("own", "theirs", "is_closed"), [(10, 0, False), (60, 0, False), (66, 0, True), (30, 36, True)]
)
def test_broker_groups_on_one_disk_share_three_quarters_of_its_room(own, theirs, is_closed):
    busy = report_of(on_shared_disk(85 - own, theirs))
    assert bool(decide(CONFIG, on_shared_disk(own, own, busy)).closed) == is_closed


def test_a_neighbour_gives_no_room_elsewhere_or_if_it_keeps_its_young_files():
    busy = on_shared_disk(75, 0)
    keeping = report_of(busy, replace(CONFIG, clean_file_forcibly_enable=False))
    for reports in ("", "junk", keeping, report_of(busy).replace("7:", "8:", 1)):
        assert decide(CONFIG, on_shared_disk(10, 10, reports)).closed == {"Orders"}


def test_neighbours_can_carry_at_the_same_time():
    both = report_of(on_shared_disk(20, 5)) * 2
    assert decide(CONFIG, on_shared_disk(10, 5, both)).demands.work == 3 * GIB


def test_space_that_only_a_minority_has_not_freed_does_not_enlarge_the_room() -> None:
    crowded = disk(2, 20, 20)._replace(unfreed=10 * GIB, is_futile=True)
    m = measured([1] * 19)._replace(disks=[disk(19, 19), crowded, disk(19, 19)], quorum=2)
    action = decide(CONFIG, m)
    assert (action.room, action.files) == (17 * GIB, 2)


@pytest.mark.parametrize("others_gib", [0, 5, 40, 60])
@pytest.mark.parametrize("gib", [0.01, 10])
def test_a_topic_is_refused_after_its_headroom(gib: float, others_gib: float) -> None:
    def with_orders(size_gib: float) -> Measurements:
        return measured([1] * 75, hold(1, gib=size_gib), hold(2, "Other", gib=others_gib))

    [size] = headrooms(CONFIG, with_orders(gib), ["Orders"])
    assert "Orders" not in decide(CONFIG, with_orders(gib + size / GIB - 0.005)).closed
    assert "Orders" in decide(CONFIG, with_orders(gib + size / GIB + 0.005)).closed


def test_without_carrying_the_headroom_is_the_growth_of_the_log() -> None:
    def with_files(count: int) -> Measurements:
        holds = hold(0.5), hold(0.5, "Unread", Strength.UNCLAIMED)
        return measured([1] * count, *holds)._replace(may_carry=False)

    size, never = headrooms(CONFIG, with_files(10), ["Orders", "Unread"])
    assert never == -1
    assert decide(CONFIG, with_files(10 + size // GIB - 1)).closed == set()
    assert decide(CONFIG, with_files(10 + size // GIB + 1)).closed == {"Orders"}
