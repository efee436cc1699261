"""Members are added and removed, while the group is stopped or runs: no committed entry is lost."""

from random import Random

import pytest

from ledgermq.dledger.ids import NodeId, Standing

from .harness import Cluster
from .nemesis import Changes, Nemesis, weather
from .test_random import require_recovery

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


@pytest.mark.parametrize(
    "first", [0, *(pytest.param(n, marks=pytest.mark.thorough) for n in range(20, 200, 20))]
)
def test_members_change_while_the_group_runs(first: int) -> None:
    """Removed members continue with their old lists and logs, and may be added again."""
    changed = 0
    for seed in range(first, first + 20):
        rng = Random(seed)
        cluster = Cluster(3, rng, weather(rng))
        cluster.snapshot_chance = rng.choice((0.0, 0.05))
        founders = tuple(cluster.nodes)
        cluster.start_all()
        # Nodes with other lists are refused until the log has one; an empty group would elect them.
        cluster.run_until(lambda c=cluster: c.ready_leader() is not None, 60_000)
        for name in map(NodeId, ("n3", "n4", "n5")):
            cluster.add_node(name, (*founders, name))
        cluster.start_all()
        trouble = Nemesis(cluster, Random(seed ^ 0x5F1C), lies=False, losses=seed % 2 == 0)
        changes = Changes(cluster, Random(seed ^ 0x6E65))
        try:
            cluster.run_until(lambda c=cluster: c.steps >= 5 * STEPS, 600_000)
            changes.stop()
            trouble.stop()
            require_recovery(cluster)
        except Exception as e:
            e.add_note(f"seed={seed}\n{cluster.story()}")
            raise
        changed += changes.count
    assert changed > 40
