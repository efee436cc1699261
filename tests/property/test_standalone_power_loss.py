"""Kills a real master, or cuts its power, at any call of its simulated disk.

Guaranteed data must not be lost, changed, duplicated or reordered (see `standalone_world`). With
SYNC_FLUSH all acknowledged messages are guaranteed. With ASYNC_FLUSH all of them survive a kill,
and a prefix survives a loss of power. Acknowledged topics, groups and deletions are always
guaranteed. `LEDGERMQ_STANDALONE_SEEDS=500` runs more seeds.
"""

import logging
import os
from collections import Counter

import pytest

from .standalone_world import StandaloneWorld

pytestmark = pytest.mark.thorough

SEEDS = int(os.environ.get("LEDGERMQ_STANDALONE_SEEDS", "25"))
LIVES = 5
# Minimum number of runs that end in each phase; with fewer the test proves too little.
LEAST = {
    "start": 10,
    "working": 15,
    "written, not synced": 8,
    "deletion": 4,
    "keeping": 2,
    "stop": 1,
}


def run(seeds: range, *, sync_flush: bool) -> tuple[Counter[str], Counter[str]]:
    phases: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    for seed in seeds:
        world = StandaloneWorld(seed, sync_flush=sync_flush)
        try:
            world.run(LIVES)
        except Exception as e:
            e.add_note(f"seed {seed}")
            raise
        phases += world.phases
        counts += world.counts
    return phases, counts


@pytest.mark.parametrize("sync_flush", [True, False])
def test_acknowledged_messages_survive_a_power_loss(
    sync_flush: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL)
    phases, counts = run(range(SEEDS), sync_flush=sync_flush)
    assert {p: n for p, n in LEAST.items() if phases[p] < n} == {}, phases
    assert min(counts["answered"], counts["looked at"]) > 2000, counts
    assert counts["deletions"] > 100, counts
    assert counts["clean stops"] >= 2, counts


def test_same_seed_gives_the_same_run() -> None:
    found = []
    for _ in range(2):
        world = StandaloneWorld(3, sync_flush=True)
        world.run(2)
        found.append((world.world.fingerprint, world.phases, world.counts))
    assert found[0] == found[1]
