"""A member's recent commits and drops."""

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


def test_keeps_the_last_drops_and_the_sum_of_all() -> None:
    history = History(NodeId("n0"), 1000)
    for at_ms in range(20):
        history.add_drop(2, at_ms)
    assert (len(history.drops), history.drops[-1], history.dropped_entries) == (KEPT, (19, 2), 40)
