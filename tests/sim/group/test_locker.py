"""Locks in the group simulation."""

from itertools import count, islice

import pytest

from ledgermq.broker.state.lock_rows import LockRows
from ledgermq.broker.state.order_locks import OrderLocks

from .locker import has_locks
from .run import run_seed

pytestmark = pytest.mark.slow

SEEDS = list(islice(filter(has_locks, count()), 10))


@pytest.mark.parametrize(
    ("owner", "broken", "rule"),
    [
        (LockRows, "holders", "one_holder_at_a_time"),
        (OrderLocks, "uncommitted", "locks_are_stored"),
    ],
)
def test_runs_detect_a_lost_lock(monkeypatch, owner, broken, rule):
    monkeypatch.setattr(owner, broken, lambda *_: {})
    assert next(filter(None, (run_seed(seed).violation for seed in SEEDS)), None) == rule
