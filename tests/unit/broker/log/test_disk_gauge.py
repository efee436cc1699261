"""The limits of a disk, its gauge, and the pace of forced removals."""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.forced_removal import Excess, ForcedRemoval
from ledgermq.broker.retention.room.admission import Append, Waiting
from ledgermq.broker.retention.room.gauge import DiskGauge, read_disks
from ledgermq.broker.retention.room.limits import DiskLimits, DiskUse, report_of, reported_excess
from ledgermq.local.cluster.confs import ENOUGH_FREE_BYTES
from tests.support.disks import disk_at

GIB = 1 << 30
LOCAL = {"disk_space_enough_free_bytes": ENOUGH_FREE_BYTES}


def gauge_of(read, log_gib=0, **keys):
    gauge = DiskGauge(BrokerConfig(**keys), read, lambda: (0, int(log_gib * GIB)))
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


@pytest.mark.parametrize("keys", [{}, LOCAL])
@pytest.mark.parametrize("free_gib", [0, 3.9, 4.9, 30, 49, 60, 74.9, 75, 200])
def test_a_report_never_overstates_the_excess_of_a_follower(keys, free_gib):
    config, use = BrokerConfig(**keys), disk(500, free_gib)
    found = reported_excess(config, report(config, use), use.used)
    excess = gauge_of(lambda: [use], **keys).excess
    assert bool(excess) <= found <= excess


def test_writes_are_refused_above_a_level_and_taken_again_below(caplog):
    gauge = gauge_of(Mock(side_effect=map(disk_at, [0.1, 0.9, 0.91, 0.99, 0.9, 0.5])))
    found = [gauge.measure() or bool(gauge.refusal()) for _ in range(5)]
    assert found == [False, True, True, False, False]
    assert [r.levelname for r in caplog.records] == ["ERROR", "WARNING"]


def test_failed_measurement_keeps_last_value():
    gauge = gauge_of(Mock(side_effect=[disk_at(0.95), OSError("no answer")]))
    gauge.measure()
    assert (gauge.use.ratio, gauge.is_full) == (0.95, True)


def test_disk_use_is_that_of_the_fullest_disk_and_includes_roots_reserve(tmp_path, monkeypatch):
    # A twentieth is kept for root: of 1000, 855 are used and 95 can be.
    usage = {"a": (1000, 855, 95), "b": (1000, 100, 900), "c": (0, 0, 0)}
    monkeypatch.setattr(shutil, "disk_usage", lambda p: shutil._ntuple_diskusage(*usage[p.name]))
    a, b, c = (tmp_path / name for name in usage)
    for folder in a, b, c:
        folder.mkdir()
    assert gauge_of(lambda: read_disks(a, b, c)).use.ratio == 0.9
    assert gauge_of(lambda: read_disks(c)).state == "fine"
    # Queues have no folder before the first message.
    assert gauge_of(lambda: read_disks(b, a / "consumequeue" / "T")).use.ratio == 0.9


@pytest.mark.parametrize(
    ("now", "waited_ms", "is_pending", "needed"),
    [
        pytest.param(Excess(30, 30, 0), 9000, False, 0, id="space is freed late"),
        pytest.param(Excess(30, 0, 0), 10_000, False, 30, id="another program has taken it"),
        pytest.param(Excess(0, 30, 0), 29_000, False, 0, id="an old report"),
        pytest.param(Excess(0, 30, 0), 30_000, False, 30, id="a new report"),
        pytest.param(Excess(20, 0, 0), 500, False, 0, id="other nodes on the disk are slower"),
        pytest.param(Excess(20, 0, 0), 1000, False, 20, id="the measurement has fallen"),
        pytest.param(Excess(30, 30, 0), 99_000, True, 0, id="the removal takes long"),
        pytest.param(Excess(120, 0, 90), 0, True, 20, id="a fast writer"),
    ],
)
def test_a_measurement_counts_once_it_reflects_the_last_removal(now, waited_ms, is_pending, needed):
    forced = ForcedRemoval()
    forced.removed(Excess(30, 30, 0), 30 - 100, 0)
    assert forced.needed_bytes(now, waited_ms, is_pending=is_pending) == needed


@pytest.mark.parametrize(
    ("waiting", "free_gib", "forcibly", "takes_sends", "takes_copies"),
    [
        pytest.param(Waiting(5_000_000, 5 * GIB), 2.5, True, True, True, id="among other records"),
        pytest.param(Waiting(1000, 14 * GIB), 6, True, True, True, id="below the limit"),
        pytest.param(Waiting(1000, 15 * GIB), 5, True, False, True, id="most of the log"),
        pytest.param(Waiting(16 << 20, 4 * GIB), 16, True, False, True, id="many notes"),
        pytest.param(Waiting(9 << 20, 9 * GIB, GIB), 2.5, True, False, False, id="longer copies"),
        pytest.param(Waiting(9 << 20, 9 * GIB), 10, False, False, True, id="no file may go"),
    ],
)
def test_waiting_messages_reserve_room_and_cause_no_removal(
    waiting, free_gib, forcibly, takes_sends, takes_copies
):
    gauge = gauge_of(
        lambda: [disk(20, free_gib)], 20 - free_gib, clean_file_forcibly_enable=forcibly
    )
    excess = gauge.excess
    gauge.reserve_for(waiting)
    assert (not gauge.refusal(), not gauge.refusal(Append.COPY)) == (takes_sends, takes_copies)
    assert (gauge.excess, gauge.is_full) == (excess, False)


def test_removal_that_only_refills_the_reserve_of_root_is_not_futile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Root has filled the whole disk, so the first removals leave nothing free for other users.
    usage = shutil._ntuple_diskusage(1000 << 20, 1000 << 20, 0)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: usage)
    gauge = gauge_of(lambda: read_disks(tmp_path))
    with gauge.freeing(10 << 20):
        usage = usage._replace(used=990 << 20)
    gauge.measure()
    assert gauge.unfreed.still_needed(gauge.excess) == gauge.excess > 0
