"""Runs with clients as tests, for the mutants of the request handlers and delivery services."""

import pytest

from .run import run_seed
from .run_settings import has_clients, has_keys, has_names, has_push_consumer, has_worker

# Those that check more come first, so that a mutant fails before its time limit.
KEY_SEEDS = sorted(filter(has_keys, range(200)), key=has_push_consumer, reverse=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [seed for seed in range(200) if has_clients(seed)], ids=hex)
def test_clients_get_what_was_promised(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.violation, outcome.text


@pytest.mark.slow
@pytest.mark.parametrize("seed", KEY_SEEDS, ids=hex)
def test_keys_keep_their_order(seed: int) -> None:
    """Only the runs with a group that is ordered by key, for its mutants."""
    test_clients_get_what_was_promised(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*filter(has_worker, range(1152))], ids=hex)
def test_keys_that_are_leased_ahead_keep_their_order(seed: int) -> None:
    test_clients_get_what_was_promised(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*filter(has_names, range(640))], ids=hex)
def test_parked_names_keep_their_order(seed: int) -> None:
    test_clients_get_what_was_promised(seed)
