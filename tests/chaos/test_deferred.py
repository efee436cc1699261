"""Delayed messages and transactions while leaders are killed."""

from pathlib import Path

import pytest

from tests.chaos.history import History, Outcome
from tests.chaos.run import Plan, run

pytestmark = pytest.mark.chaos


def test_delays_and_transactions_through_two_killed_leaders(tmp_path: Path) -> None:
    """All rules of the checker hold, and each kind of transaction was among the messages."""
    history = History()
    plan = Plan(seed=26, faults=2, kinds=("kill the leader",), calm_s=1, pause_s=0.03)
    assert run(plan, tmp_path, history=history).violations == []
    assert any(d.outcome is Outcome.OK for d in history.delayed)
    confirmed = [t.confirmed for t in history.transactions if t.outcome is Outcome.OK]
    assert {True} in confirmed
    assert {False} in confirmed
    assert set() in confirmed
    print(f"\n{len(history.delayed)} delayed messages, {len(confirmed)} transactions")
