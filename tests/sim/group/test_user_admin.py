"""Users in the group simulation."""

from contextlib import nullcontext
from itertools import count, islice

import pytest

from ledgermq.broker.users.changes import UserChanges
from tests.sim.world import S

from .run import run_seed
from .user_admin import has_users

SEEDS = list(islice(filter(has_users, count()), 5))


@pytest.mark.thorough
def test_users_change_under_faults() -> None:
    """A short run may have a leader too rarely for any change."""
    for seed in SEEDS:
        outcome = run_seed(seed, trouble_us=10 * S)
        assert not outcome.violation, outcome.text
        if outcome.operations.get("users changed"):
            return
    pytest.fail("no run has changed a user")


@pytest.mark.thorough
def test_runs_detect_changes_that_do_not_wait_for_each_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    unlocked = property(lambda _self: nullcontext(), lambda _self, _lock: None)
    monkeypatch.setattr(UserChanges, "_lock", unlocked, raising=False)
    assert any(run_seed(seed).violation == "no_lost_user_change" for seed in SEEDS)
