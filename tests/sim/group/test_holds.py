"""The clients of `programs.py` without faults: a fast check of who holds, also for the mutants."""

from contextlib import closing
from dataclasses import replace

import pytest

from tests.sim.world import S

from .calm import QUIET
from .group import Group
from .marks import Mark
from .run import Run

SETTINGS = replace(
    QUIET,
    clients=True,
    carries=True,
    pollers=True,
    clean_forcibly=True,
    segment_bytes=256 << 10,
    disk_files=(4,),
)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(8))
def test_only_a_commit_or_an_operator_releases_a_message(seed: int) -> None:
    with closing(Group(seed, SETTINGS)) as group:
        run = Run(group)
        run.form()
        run.traffic.start()
        group.on_carrying = lambda _chance: None  # no leader crashes
        group.world.run(15 * S)
        run.traffic.finish()
        assert group.marks[Mark.UNCOMMITTED_CARRIED]
        assert group.marks[Mark.HOLDS_RELEASED]
