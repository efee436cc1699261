"""Calls are applied at most once and in order, and their errors tell the truth, under any fault."""

import os
from collections import Counter

import pytest

from tests.sim.invariants import ViolationError
from tests.support.planted import PLANTED

from .run import run_seed

SEEDS = int(os.environ.get("LEDGERMQ_LIBRARY_SEEDS", "25"))
OUTCOMES = (
    "Unavailable",
    "DiskFull",
    "NodeStopped",
    "OutcomeUnknown",
    "hidden by a snapshot",
)


@pytest.fixture
def secret(tmp_path):
    (tmp_path / "secret").write_text("s" * 32)
    return tmp_path / "secret"


def test_one_seed(secret):
    given = os.environ.get("LEDGERMQ_SIM_SEED")
    marks = run_seed(int(given, 0), secret) if given else run_seed(0, secret, faults=3)
    assert marks["applied"] > 100


@pytest.mark.thorough
@pytest.mark.timeout(60 * SEEDS)
def test_many_seeds_reach_all_outcomes(secret):
    marks = Counter()
    for seed in range(1, SEEDS + 1):
        try:
            marks += run_seed(seed, secret)
        except Exception as e:
            e.add_note(f"LEDGERMQ_SIM_SEED={seed}")
            raise
    print(dict(marks))
    assert [outcome for outcome in (*OUTCOMES, "wipe") if not marks[outcome]] == []


@pytest.mark.thorough
@pytest.mark.parametrize("fault", PLANTED)
def test_a_planted_fault_is_found(secret, monkeypatch, fault):
    for wrong in PLANTED[fault]:
        monkeypatch.setattr(*wrong)

    def search():
        for seed in range(20):
            run_seed(seed, secret)

    with pytest.raises(ViolationError):
        search()
