"""Members are added and removed, while the group is stopped or runs: no committed entry is lost."""

from random import Random

import pytest

from ledgermq.dledger.ids import Standing

from .harness import Cluster
from .nemesis import Changes, Nemesis, weather
from .node import names
from .test_random import HEAL_LIMIT_MS, require_recovery

STEPS = 500


@pytest.mark.parametrize(
    "seeds", [range(2), pytest.param(range(2, 12), marks=pytest.mark.thorough)], ids=str
)
@pytest.mark.parametrize(("before", "after"), [(3, 5), (2, 3), (5, 7), (5, 4), (4, 3), (3, 2)])
def test_stopped_group_starts_with_another_list_of_members(
    before: int, after: int, seeds: range
) -> None:
    """New members are EMPTY, so a stopped group may get any number; only one old one may go."""
    for seed in seeds:
        rng = Random(seed)
        cluster = Cluster(before, rng, weather(rng))
        cluster.start_all()
        cluster.run_until(lambda c=cluster: c.ready_leader() is not None, 60_000)
        trouble = Nemesis(cluster, Random(seed ^ 0x5F1C), lies=False, losses=False)
        cluster.run_until(lambda c=cluster: c.steps >= STEPS, 600_000)
        trouble.stop()
        committed = len(cluster.invariants.committed)
        # Stop the group at a random moment, so that logs may differ.
        cluster.run(rng.randint(0, 500))
        cluster.change_members(after)
        trouble = Nemesis(cluster, Random(seed ^ 0x6E65), lies=False, losses=True)
        cluster.run_until(lambda c=cluster: c.steps >= 3 * STEPS, 600_000)
        trouble.stop()
        require_recovery(cluster)
        assert len(cluster.nodes) == after
        assert len(cluster.invariants.committed) > committed > 0
        assert all(n.store.standing is Standing.MEMBER for n in cluster.nodes.values())


@pytest.mark.thorough
@pytest.mark.parametrize("first", range(0, 200, 20))
def test_members_change_while_the_group_runs(first: int) -> None:
    """Groups start with one to three nodes, and each node keeps its first dLegerPeers if it may.

    Removed members continue with their old lists and logs, and may be added again.
    """
    changed = 0
    for seed in range(first, first + 20):
        rng = Random(seed)
        cluster = Cluster(rng.choice((1, 2, 3, 3)), rng, weather(rng), binds=seed % 5 > 0)
        cluster.snapshot_chance = rng.choice((0.0, 0.05))
        founders = tuple(cluster.nodes)
        cluster.start_all()
        cluster.run_until(lambda c=cluster: c.ready_leader() is not None, 60_000)
        for name in names(6)[len(founders) :]:
            cluster.add_node(name, (*founders, name))
        cluster.start_all()
        trouble = Nemesis(cluster, Random(seed ^ 0x5F1C), lies=False, losses=seed % 4 > 0)
        changes = Changes(cluster, Random(seed ^ 0x6E65))
        try:
            cluster.run_until(lambda c=cluster: c.steps >= 5 * STEPS, 600_000)
            changes.stop()
            trouble.stop()
            _bootstrap_group_of_two(cluster)
            require_recovery(cluster)
        except Exception as e:
            e.add_note(f"seed={seed}\n{cluster.story()}")
            raise
        changed += changes.count
    assert changed > 40


def _bootstrap_group_of_two(cluster: Cluster) -> None:
    """A removal may leave two voters of which one has just lost its store: no minority."""
    cluster.run_until(lambda: cluster.ready_leader() is not None, HEAL_LIMIT_MS)
    for node in cluster.nodes.values():
        if node.core is not None and node.core.needs_operator and len(node.group.voters) == 2:
            cluster.bootstrap(node.name)
