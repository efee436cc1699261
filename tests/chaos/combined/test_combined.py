"""The short run, and the checker itself."""

from pathlib import Path

import pytest

from .load import KEYS, check_order
from .run import OPERATIONS, Run
from .site import ViolationError

pytestmark = pytest.mark.slow


def test_checker_allows_duplicates_and_failed_sends_but_no_overtaking() -> None:
    one, two, failed = ((KEYS[0], number) for number in (1, 2, 0))
    check_order({one, two}, [one, two, failed, one])
    with pytest.raises(ViolationError, match="2 came before 1"):
        check_order({one, two}, [two, one, two])


async def test_operations_of_all_features_under_keyed_load(tmp_path: Path) -> None:
    """A retirement waits 35 s, so only `./test.sh run tests.chaos.combined` has it."""
    await Run(1, tmp_path, print).run(4, without=("retire", "kill-leader", "change-user"))


async def test_a_spread_topic_is_restored_under_delays_and_transactions(tmp_path: Path) -> None:
    await Run(2, tmp_path, print).run(2, without=OPERATIONS.keys() - {"spread", "restore-topic"})
