"""A member's recent leaders and drops."""

from ledgermq.dledger.history import KEPT, History
from ledgermq.dledger.ids import NodeId


def test_frames_that_waited_during_a_pause_are_no_sign_of_a_leader() -> None:
    history = History(silence_ms=500)
    history.add_leader(NodeId("n0"), 3, 1000)
    for at_ms in (1150, 1300, 9000, 9001, 9002):
        history.confirm(at_ms)
    assert history.leaders[-1].last_ms == 1300
    for at_ms in (9150, 9300):
        history.confirm(at_ms)
    assert history.leaders[-1].last_ms == 9300


def test_keeps_the_last_drops_and_the_sum_of_all() -> None:
    history = History(silence_ms=500)
    for at_ms in range(20):
        history.add_drop(2, at_ms)
    assert (len(history.drops), history.drops[-1], history.dropped_entries) == (KEPT, (19, 2), 40)
