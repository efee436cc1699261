"""A member's recent commits and drops."""

import pytest

from ledgermq.dledger.history import KEPT, History
from ledgermq.dledger.ids import NodeId


def test_frames_that_waited_for_a_paused_follower_do_not_continue_its_period() -> None:
    history = History(NodeId("n1"), 1000)
    history.add_leader(NodeId("n0"), 3, 1000)
    assert not history.extend(4, 1000, is_commit=True)
    history.begin(4, 1000, is_commit=True)
    assert history.extend(5, 1150, is_commit=True)
    assert history.extend(5, 1300, is_commit=False)
    assert not history.extend(6, 1900, is_commit=True)
    [period] = history.periods
    assert (period.index, period.commit_ms, period.last_ms) == (5, 1150, 1300)


def test_a_waiting_entry_continues_a_period_for_one_round_trip() -> None:
    history = History(NodeId("n0"), 1000)
    history.add_leader(NodeId("n0"), 3, 1000)
    history.begin(4, 5000, is_commit=True)
    for now_ms in range(5150, 8000, 150):
        history.await_commit(now_ms - 1200, now_ms)
    assert history.periods[0].last_ms == 6200


@pytest.mark.parametrize(("begin_ms", "first_ms"), [(6200, 5000), (9000, 9000)])
def test_a_doubtful_commit_counts_if_a_period_follows_soon(begin_ms: int, first_ms: int) -> None:
    history = History(NodeId("n0"), 1000)
    history.add_leader(NodeId("n0"), 3, 1000)
    history.add_doubtful_commit(5000)
    assert not history.periods
    history.begin(4, begin_ms, is_commit=True)
    assert (history.periods[0].first_ms, history.periods[0].commit_ms) == (first_ms, begin_ms)


def test_keeps_the_last_drops_and_the_sum_of_all() -> None:
    history = History(NodeId("n0"), 1000)
    for at_ms in range(20):
        history.add_drop(2, at_ms)
    assert (len(history.drops), history.drops[-1], history.dropped_entries) == (KEPT, (19, 2), 40)
