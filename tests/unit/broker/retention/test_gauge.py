"""The limits of a disk, its gauge, and the appends that it takes."""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.room import Append, Pops, Sends
from ledgermq.broker.retention.room.admission import Retries
from ledgermq.broker.retention.room.disks import Measured, divide
from ledgermq.broker.retention.room.floors import Demands
from ledgermq.broker.retention.room.free_room import Totals
from ledgermq.broker.retention.room.gauge import DiskGauge, Sources, read_disks
from ledgermq.broker.retention.room.holds import Hold, Strength, Unread, WayOut
from ledgermq.broker.retention.room.limits import DiskLimits, DiskUse, report_of
from ledgermq.broker.retention.room.policy import Action
from ledgermq.local.cluster.confs import ENOUGH_FREE_BYTES
from tests.support.disks import disk_at

GIB = 1 << 30
LOCAL = {"disk_space_enough_free_bytes": ENOUGH_FREE_BYTES}
EMPTY_LOG = Sources(lambda: (0, 0), lambda: 0)


def backlog(topic: str, **lags: int) -> Hold:
    ways_out = {group: WayOut(f"skip {group} {topic}") for group in lags}
    return Hold(topic, Strength.BACKLOG, 0, 0, max(lags.values()), lags, ways_out)


def gauge_of(read, log=EMPTY_LOG, **keys):
    gauge = DiskGauge(BrokerConfig(**keys), read, log)
    gauge.measure()
    return gauge


def group_gauge(own_gib, others_gib):
    def disks(own):
        return divide(config, [own, *[own._replace(free=int(others_gib * GIB))] * 2]), 2

    config = BrokerConfig()
    gauge = DiskGauge(config, lambda: [disk(8, own_gib)], EMPTY_LOG, group_disks=disks)
    gauge.measure()
    return gauge


def report(config, use):
    return report_of(config, use, DiskLimits.of(config, use), 0)


def disk(size_gib, free_gib):
    return DiskUse(int((size_gib - free_gib) * GIB), int(free_gib * GIB))


@pytest.mark.parametrize(
    ("size_gib", "free_gib", "state", "percent"),
    [
        (500, 40, "fine", 75),
        (4000, 6, "fine", 75),
        (500, 5.5, "nearly_full", 85),
        (500, 4.5, "removing", 86),
        (500, 3.5, "full", 100),
        (1, 0.5, "fine", 50),
        (1, 0.125, "removing", 88),
    ],
)
def test_a_local_cluster_goes_by_free_bytes(size_gib, free_gib, state, percent):
    use = disk(size_gib, free_gib)
    assert gauge_of(lambda: [use], **LOCAL).state == state
    assert report(BrokerConfig(**LOCAL), use).code == percent


def test_three_nodes_on_one_disk_can_copy_a_file_each():
    limits = DiskLimits.of(BrokerConfig(**LOCAL), disk(500, 40))
    assert limits.full - limits.copies > 3 * GIB


@pytest.mark.parametrize(
    "keys", [{}, LOCAL | {"sources": {"disk_space_warning_level_percent": "broker.conf"}}]
)
def test_percentages_apply_without_the_key_and_if_they_are_set(keys):
    refusal = gauge_of(lambda: [disk(500, 40)], **keys).refusal()
    assert "disk is 92.0% full (40.0 GiB free), and above 90% (diskSpaceWarning" in refusal
    assert "set diskSpaceEnoughFreeBytes" in refusal
    assert ("remove the percentages" in refusal) == bool(keys)


def test_writes_are_refused_above_a_level_and_taken_again_below(caplog):
    gauge = gauge_of(Mock(side_effect=map(disk_at, [0.1, 0.9, 0.91, 0.99, 0.9, 0.5])))
    found = [gauge.measure() or bool(gauge.refusal()) for _ in range(5)]
    assert found == [False, True, True, False, False]
    assert [r.levelname for r in caplog.records] == ["ERROR", "WARNING"]


def test_failed_measurement_keeps_last_value():
    gauge = gauge_of(Mock(side_effect=[disk_at(0.95), OSError("no answer")]))
    gauge.measure()
    assert (gauge.use.ratio, bool(gauge.refusal())) == (0.95, True)


def test_disk_use_is_that_of_the_fullest_disk_and_includes_roots_reserve(tmp_path, monkeypatch):
    # A twentieth is kept for root: of 1000, 855 are used and 95 can be.
    usage = {"a": (1000, 855, 95), "b": (1000, 100, 900), "c": (0, 0, 0)}
    monkeypatch.setattr(shutil, "disk_usage", lambda p: shutil._ntuple_diskusage(*usage[p.name]))
    a, b, c = (tmp_path / name for name in usage)
    for folder in a, b, c:
        folder.mkdir()
    assert gauge_of(lambda: read_disks("", a, b, c)).use.ratio == 0.9
    assert gauge_of(lambda: read_disks("", c)).state == "fine"
    # Queues have no folder before the first message.
    assert gauge_of(lambda: read_disks("", b, a / "consumequeue" / "T")).use.ratio == 0.9


@pytest.mark.parametrize(
    ("demands", "lowest_free_gib"),
    [
        pytest.param(Demands(), (10, 4, 1 / 32, 1 / 32), id="nothing waits for room"),
        pytest.param(Demands(GIB, 0, True), (10, 4, 2 + 1 / 16, 1), id="the oldest file must go"),
        pytest.param(
            Demands(8 * GIB, 0, True), (11.032, 10.032, 9.032, 1), id="a large working room"
        ),
        pytest.param(Demands(0, 20 * GIB), (30, 4, 1 / 32, 1 / 32), id="room for a drain"),
        pytest.param(Demands(is_jammed=True), (10, 2 + 1 / 16, 1 / 32, 1 / 32), id="a jam"),
    ],
)
def test_a_filling_disk_stops_the_appends_first_that_help_least(demands, lowest_free_gib):
    def takes(kind, free_gib):
        gauge = gauge_of(lambda: [disk(100, free_gib)])
        gauge.follow(Action(demands=demands))
        return gauge.refusal(kind) is None

    kinds = Append.SEND, Append.COPY, Append.NOTE, Append.RELEASE, Append.RESCUE
    for kind, free_gib in zip(kinds, (*lowest_free_gib, 1 / 32), strict=True):
        assert (takes(kind, free_gib), takes(kind, free_gib - 0.002)) == (True, False), kind
    assert takes(Append.RECOVERY, 0)


def test_the_groups_that_hold_the_oldest_file_get_the_last_room():
    gauge = gauge_of(lambda: [disk(100, 1.5)])
    blocking = [Hold("Orders", Strength.BACKLOG, 0, 0)]
    gauge.follow(
        Action(blocking=blocking, demands=Demands(0, 0, True), unread=Unread(helpers={"mail"}))
    )
    assert (
        gauge.refusal(Pops("mail")),
        gauge.refusal(Retries("mail", topics=["%RETRY%mail"])),
    ) == (None, None)
    assert "98.5% full" in gauge.refusal(Pops("other"))
    assert "98.5% full" in gauge.refusal(Retries("other"))


@pytest.mark.parametrize(
    ("free_gib", "may_stall", "is_taken"),
    [
        pytest.param(1.4, True, True, id="the working room stays"),
        pytest.param(1.25, True, False, id="a failing worker leaves it"),
        pytest.param(1.1, False, False, id="so does a dead letter"),
        pytest.param(0.9, False, True, id="unless other files have taken it"),
        pytest.param(0.9, True, False, id="a popped message needs no copy then"),
    ],
)
def test_retries_leave_the_working_room(free_gib, may_stall, is_taken):
    gauge = gauge_of(lambda: [disk(12, free_gib)])
    hold = backlog("Orders", mail=1)
    action = Action(carries=True, blocking=[hold], demands=Demands(GIB, 0, True))
    gauge.follow(action._replace(unread=Unread([hold], helpers={"mail"})))
    assert (gauge.refusal(Retries("mail", size=1 << 20, may_stall=may_stall)) is None) == is_taken


@pytest.mark.parametrize("forcibly", [True, False])
def test_delayed_messages_reserve_their_drain_before_a_survey_has_found_them(forcibly):
    sources = EMPTY_LOG._replace(promised=lambda: 45 * GIB)
    gauge = gauge_of(lambda: [disk(100, 50)], sources, clean_file_forcibly_enable=forcibly)
    gauge.follow(Action(), Totals())
    assert (gauge.refusal() is None, gauge.refusal(Append.COPY)) == (forcibly, None)
    gauge.follow(Action(), Totals(promised=45 * GIB))
    assert gauge.refusal() is None


@pytest.mark.parametrize(
    ("free_gib", "is_removing", "is_taken"),
    [
        pytest.param(14, True, True, id="a removal keeps up"),
        pytest.param(12, True, False, id="it does not, so sends get the rest"),
        pytest.param(12, False, True, id="no removal would end the wait"),
    ],
)
def test_exempt_retries_leave_the_room_of_sends(free_gib, is_removing, is_taken):
    gauge = gauge_of(lambda: [disk(100, free_gib)])
    gauge.follow(Action(demands=Demands(is_rationed=is_removing)))
    assert (gauge.refusal(Retries("mail", 1 << 20, is_held=False)) is None, gauge.refusal()) == (
        is_taken,
        None,
    )


@pytest.mark.parametrize(
    ("own_gib", "others_gib", "is_alone"), [(0, 1.4, True), (0.9, 1, False), (1.1, 5, False)]
)
def test_a_leader_learns_that_only_its_disk_lacks_the_working_room(own_gib, others_gib, is_alone):
    gauge = group_gauge(own_gib, others_gib)
    gauge.follow(Action(demands=Demands(GIB)))
    assert gauge.room.is_lacking_alone == is_alone


@pytest.mark.parametrize(("own_gib", "is_taken"), [(0.9, True), (1.5, False)])
def test_retries_leave_the_last_disk_that_has_the_working_room(own_gib, is_taken):
    """The other files of the majority may go again."""
    gauge, hold = group_gauge(own_gib, 0.5), backlog("Orders", mail=1)
    action = Action(carries=True, blocking=[hold], demands=Demands(GIB, 0, True))
    gauge.follow(action._replace(unread=Unread([hold], helpers={"mail"})))
    assert (gauge.refusal(Retries("mail", size=1 << 20)) is None) == is_taken


def test_a_refusal_names_the_retries_of_two_groups_and_ends_with_their_commands():
    sizes = {"Orders": GIB, "%RETRY%mail": 30 * GIB}
    holds = [backlog("Orders", mail=5, audit=5), backlog("%RETRY%mail", mail=150)]
    gauge = gauge_of(lambda: [disk(100, 30)])
    gauge.follow(Action(closed=frozenset(sizes), unread=Unread(holds, sizes)))
    assert "150 unread messages of %RETRY%mail" in (refusal := gauge.refusal(Sends("Orders")))
    assert refusal.endswith("mqadmin skip mail Orders && mqadmin skip audit Orders")


def test_a_closed_topic_refuses_only_what_makes_it_grow():
    gauge, hold = gauge_of(lambda: [disk(100, 30)]), Hold("%DLQ%mail", Strength.UNCLAIMED, 0, 0)
    gauge.follow(Action(closed=frozenset([hold.topic]), unread=Unread([hold])))
    assert "dead letters of consumer group mail" in gauge.refusal(
        Retries("mail", topics=[hold.topic])
    )
    assert {gauge.refusal(), gauge.refusal(Sends("Orders")), gauge.refusal(Retries("mail"))} == {
        None
    }


@pytest.mark.parametrize(("device", "space_gib"), [(7, 30), (0, 70)])
def test_nodes_on_one_disk_divide_its_free_space(device, space_gib):
    report = Measured(100 * GIB, 60 * GIB, device, 5 * GIB, 15 * GIB)
    assert Measured.decode(report.encode() + b"a later field") == report
    assert [d.space for d in divide(BrokerConfig(), [report] * 3)] == [space_gib * GIB] * 3


def test_removal_that_only_refills_the_reserve_of_root_is_not_futile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Root has filled the whole disk, so the first removals leave nothing free for other users.
    usage = shutil._ntuple_diskusage(1000 << 20, 1000 << 20, 0)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: usage)
    gauge = gauge_of(lambda: read_disks("", tmp_path))
    with gauge._freeing(10 << 20):
        usage = usage._replace(used=990 << 20)
    gauge.measure()
    assert gauge.excess > gauge.measured.unfreed == 0


def test_removals_precede_refusals_on_a_disk_that_has_shrunk():
    uses = [disk(100, 99)]
    gauge = DiskGauge(BrokerConfig(), lambda: uses, EMPTY_LOG, spare_bytes=lambda: 64 << 20)
    gauge.measure()
    uses[0] = disk(1, 0.125)
    gauge.measure()
    [(margin, gap)] = gauge.room.margins()
    assert gauge.state == "removing"
    assert 0 < margin < gap
