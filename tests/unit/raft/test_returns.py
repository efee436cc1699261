"""The wait of a preferred leader whose returns fail."""

import pytest

from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.raft.returns import Returns

PREFERRED, OTHER = NodeId("n0"), NodeId("n1")


def waits_after(terms_s: list[int]) -> list[int]:
    """Return the wait in seconds after each time for which the preferred member has led."""
    returns, now_s, waits = Returns(), 0, []
    for led_s in terms_s:
        returns.on_leader(PREFERRED, 1000 * now_s)
        now_s += led_s
        returns.on_leader(OTHER, 1000 * now_s)
        waits.append(next(s for s in range(1000) if returns.is_due(PREFERRED, 1000 * (now_s + s))))
        now_s += waits[-1]
    return waits


def test_wait_doubles_with_each_failed_return() -> None:
    assert waits_after([5] * 7) == [0, 60, 120, 240, 480, 960, 960]


def test_ten_minutes_of_leadership_reset_the_wait() -> None:
    assert waits_after([5, 599, 600, 5]) == [0, 60, 0, 60]


@pytest.mark.parametrize("hands_over", [True, False])
def test_planned_restarts_are_no_failed_returns(hands_over: bool) -> None:
    returns = Returns()
    for now_ms in (0, 20_000):
        returns.on_leader(PREFERRED, now_ms)
        if not hands_over:
            returns.on_died(PREFERRED)
        returns.on_leader(OTHER, now_ms + 5000)
        returns.on_died(PREFERRED)  # also reported when its next process greets
    assert returns.is_due(PREFERRED, 35_000) is hands_over
