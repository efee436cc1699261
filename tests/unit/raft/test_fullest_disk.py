"""The leader knows how full the disks of its group are, which retention needs."""

import pytest

from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.raft.disks import DiskReport
from ledgermq.dledger.raft.effects import TransferWanted
from ledgermq.dledger.raft.events import CannotServe, DiskMeasured, LinkUp, TransferRequested
from ledgermq.dledger.raft.messages import HeartbeatReply

from .drive import N0, N1, N2, Member, heartbeat, member, synced


def told(m: Member, peer: NodeId, percent: int, after_ms: int = 0) -> None:
    reply = HeartbeatReply(peer, m.core.term, m.core._s.heartbeat_seq, disk_percent=percent)
    m.receive(reply, after_ms)


def measured(code: int) -> DiskMeasured:
    report = DiskReport.of(code)
    return DiskMeasured(report, 100 if report.is_full else None)


def percents(m: Member) -> dict[NodeId, int]:
    return {peer: report.percent for peer, report in m.core.follower_disks.items()}


def test_heartbeat_reply_reports_how_full_the_disk_is() -> None:
    m = member()
    m.step(measured(83))
    m.receive(heartbeat(1, seq=7))
    assert m.sent(HeartbeatReply, N1) == [HeartbeatReply(N0, 1, 7, disk_percent=83)]


def test_leader_knows_the_disks_of_its_followers() -> None:
    m, _ = synced()
    m.step(measured(10))
    told(m, N1, 86)
    told(m, N2, 30)
    assert percents(m) == {N1: 86, N2: 30}


def test_last_reported_percentage_counts() -> None:
    m, _ = synced()
    told(m, N1, 90)
    told(m, N1, 40)
    assert percents(m) == {N1: 40, N2: 0}


def test_disk_of_silent_follower_does_not_count() -> None:
    """It may be repaired or removed for good, so no messages must be deleted because of it."""
    m, _ = synced()
    told(m, N1, 90)
    for _ in range(10):
        told(m, N2, 20, after_ms=100)
    assert percents(m) == {N2: 20}


@pytest.mark.parametrize("code", [0, 85, 100, 101])
def test_reports_keep_their_codes_and_their_order(code: int) -> None:
    report = DiskReport.of(code)
    assert (report.code, report.is_full, report.is_unfreed) == (code, code >= 100, code == 101)
    assert DiskReport.of(code - 1) < report


def test_new_session_resets_disk_percentage() -> None:
    m, _ = synced()
    told(m, N1, 90)
    m.step(LinkUp(N1))
    assert percents(m) == {N1: 0, N2: 0}
    told(m, N1, 70)
    assert percents(m) == {N1: 70, N2: 0}


def test_follower_knows_no_other_disk() -> None:
    m = member()
    m.step(measured(55))
    assert percents(m) == {}


# --- members with full disks ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("own", "first", "second", "target"),
    [
        pytest.param(99, 0, 0, None, id="it takes some"),
        pytest.param(100, 0, 0, N1, id="it takes none"),
        pytest.param(100, 100, 99, N2, id="nor does the first"),
        pytest.param(100, 100, 100, None, id="no member has space"),
    ],
)
def test_leader_with_full_disk_gives_way(
    own: int, first: int, second: int, target: NodeId | None
) -> None:
    m, _ = synced()
    told(m, N1, first)
    told(m, N2, second)
    m.step(measured(own))
    assert [e.target for e in m.all(TransferWanted)] == [target] * (target is not None)
    m.step(CannotServe())
    assert m.core.transferring == ((first, second) != (100, 100))


@pytest.mark.parametrize(("first", "second", "target"), [(76, 75, N2), (76, 90, None)])
def test_leader_gives_way_only_to_a_follower_with_the_wanted_room(
    first: int, second: int, target: NodeId | None
) -> None:
    m, _ = synced()
    told(m, N1, first)
    told(m, N2, second)
    m.step(DiskMeasured(DiskReport(percent=87), 75))
    assert [e.target for e in m.all(TransferWanted)] == [target] * (target is not None)


def test_leader_does_not_choose_the_emptiest_disk_of_a_follower_that_is_behind() -> None:
    m, _ = synced()
    told(m, N1, 2)
    told(m, N2, 15)
    m.core._s.progress[N1].match -= 1
    m.step(DiskMeasured(DiskReport(percent=87), 75))
    assert m.all(TransferWanted) == [TransferWanted(N2)]


def test_leader_gives_way_once_a_follower_has_space() -> None:
    m, _ = synced()
    told(m, N1, 100)
    told(m, N2, 100)
    m.step(measured(100))
    told(m, N2, 50)
    m.tick(150)
    assert m.all(TransferWanted) == [TransferWanted(N2)]


@pytest.mark.parametrize("limit", [99, 85])
def test_preferred_member_with_full_disk_does_not_take_over(limit: int) -> None:
    m, _ = synced(preferred=(N1,))
    m.step(DiskMeasured(DiskReport(), None, limit))
    for percent in (limit + 1, limit):
        for _ in range(110):
            told(m, N1, percent)
            told(m, N2, 0, after_ms=100)
            m.tick(0)
            if m.all(TransferWanted):
                break
        assert bool(m.all(TransferWanted)) == (percent == limit)


def test_hand_over_prefers_follower_with_space() -> None:
    m, _ = synced()
    told(m, N1, 100)
    m.step(TransferRequested())
    assert m.core._s.transfer_target == N2
