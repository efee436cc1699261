"""Which member is slow, and when a slow leader gives leadership up."""

from dataclasses import replace

import pytest

from ledgermq.dledger.raft.comparison import PROOF_MS, Part, Vitals, find_symptom
from ledgermq.dledger.raft.effects import ResetDataLinks, Role, TransferWanted
from ledgermq.dledger.raft.events import Appended, Durable, Measured, TransferRequested
from ledgermq.dledger.raft.messages import TimeoutNow, VoteRequest
from ledgermq.dledger.raft.slowness import REST_MS

from .drive import N0, N1, N2, hear_all, synced

WELL = Vitals(trips_ms={N0: 0, N1: 0, N2: 0})
STALLED = replace(WELL, lag_ms=200, stall_ms=200)
RESTING = replace(WELL, rest_ms=REST_MS)


def group(n0=STALLED, n1=WELL, n2=WELL):
    return {node: vitals for node, vitals in ((N0, n0), (N1, n1), (N2, n2)) if vitals}


@pytest.mark.parametrize(
    ("vitals", "part"),
    [
        pytest.param(group(), Part.PROCESS, id="stalls"),
        pytest.param(group(replace(WELL, read_ms=50)), Part.READS, id="reads"),
        pytest.param(group(replace(WELL, fsync_ms=500)), Part.FSYNC, id="fsync"),
        pytest.param(group(Vitals(trips_ms={N1: 90, N2: 90})), Part.NETWORK, id="both links"),
        pytest.param(group(Vitals(trips_ms={N1: 900, N2: 0})), None, id="one link"),
        pytest.param(group(Vitals(200, 0, 90, 300, {N1: 400, N2: 400})), None, id="overloaded"),
        pytest.param(group(n2=replace(WELL, lag_ms=45)), None, id="a busy machine"),
        pytest.param(group(n2=None), None, id="no majority without it"),
        pytest.param(group(Vitals()), None, id="not probed yet"),
    ],
)
def test_symptoms(vitals, part):
    symptom = find_symptom(N0, vitals, 2)
    assert (symptom and symptom.part) is part


@pytest.mark.parametrize(("share", "part"), [(0.07, None), (0.5, Part.PROCESS)])
def test_cpu_limit_counts_only_if_the_others_get_more(share, part):
    other = replace(WELL, tried_cpu_share=share)
    symptom = find_symptom(N0, group(replace(STALLED, cpu_share=0.05), other, other), 2)
    assert (symptom and symptom.part) is part


def measure(m, vitals, duration_ms=2 * PROOF_MS):
    """Report these vitals until the leader acts; return whether it did."""
    for _ in range(duration_ms // 200):
        m.tick(200)
        if m.all(TransferWanted):
            return True
        hear_all(m)
        if m.step(Measured(vitals)):
            return True
    return False


def test_slow_leader_hands_over_and_steps_down_if_that_fails():
    m, _ = synced()
    assert not measure(m, group(), PROOF_MS - 1000)
    assert measure(m, group(), 1000)
    assert m.all(TransferWanted) == [TransferWanted(N1)]
    m.step(Appended(1))
    m.step(TransferRequested(N1))
    assert measure(m, group(), 1200)
    assert m.core.role is Role.FOLLOWER
    assert m.all(ResetDataLinks)
    assert m.sent(TimeoutNow, N1)
    # Its longer log must not bring it back.
    m.receive(VoteRequest(N1, 2, 2, 0, 1, pre=False, forced=True))
    m.tick(2500)
    assert not m.sent(VoteRequest)


@pytest.mark.parametrize(
    ("vitals", "is_enabled"),
    [
        pytest.param(group(), False, id="turned off"),
        pytest.param(group(replace(WELL, fsync_ms=5000)), True, id="only its fsyncs"),
        pytest.param(group(n1=RESTING), True, id="a recent move"),
        pytest.param(group(n1=Vitals(trips_ms={N0: 0})), True, id="followers are apart"),
        pytest.param(group(n1=replace(WELL, fsync_ms=5000)), True, id="a slow follower"),
    ],
)
def test_slow_leader_stays_and_is_named(vitals, is_enabled):
    m, _ = synced()
    m.core._s.config = replace(m.core._s.config, moves_slow_leader=is_enabled)
    assert not measure(m, vitals)
    assert N0 in m.core.laggards
    assert not measure(m, group(WELL), PROOF_MS)
    assert not m.core.laggards


def test_slow_leader_stays_while_a_follower_catches_up():
    m, sessions = synced()
    m.step(Appended(1))
    m.fetch(N1)
    m.step(Durable(m.core.last_index))
    m.ack(N1, sessions[N1], m.core.last_index)
    assert not measure(m, group(WELL), 11_000)
    assert m.core.laggards == {N2: "it has not acknowledged 1 committed entries"}
    assert not measure(m, group())


def test_recent_move_does_not_keep_a_leader_that_commits_nothing():
    m, _ = synced()
    m.step(Appended(1))
    assert measure(m, group(n1=RESTING))
    assert m.core.role is Role.FOLLOWER


def test_recent_move_keeps_a_leader_whose_large_entry_is_arriving():
    m, _ = synced()
    m.step(Appended(1))
    m.fetch(N1)
    assert not measure(m, group(n1=replace(RESTING, bytes_per_ms={N0: 100})))
    assert measure(m, group(n1=RESTING), 400)


def test_single_pauses_do_not_add_up():
    m, _ = synced()
    for _ in range(5):
        assert not measure(m, group(), 2000)
        assert not measure(m, group(WELL), 3000)


def test_slow_follower_is_the_last_choice():
    m, _ = synced()
    measure(m, group(WELL, STALLED))
    m.step(TransferRequested())
    assert m.sent(TimeoutNow, N2)


@pytest.mark.parametrize(
    ("vitals", "returns"),
    [
        (WELL, True),
        (STALLED, False),
        (RESTING, False),
        (replace(WELL, fsync_ms=300), True),
        (replace(WELL, fsync_ms=5000), False),
    ],
)
def test_preferred_leader_returns_only_if_it_is_well(vitals, returns):
    """After repeated failures, a preferred leader waits 1 to 16 minutes before it returns."""
    m, _ = synced(preferred=(N1,))
    assert measure(m, group(WELL, vitals), 12_000) is returns


def test_comparison_that_is_turned_off_does_not_keep_a_preferred_leader_away():
    m, _ = synced(preferred=(N1,))
    m.core._s.config = replace(m.core._s.config, moves_slow_leader=False)
    assert measure(m, group(WELL, STALLED), 12_000)
