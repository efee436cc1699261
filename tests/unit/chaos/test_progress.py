"""Which faults must not stop a broker group, and that a run notices if one does."""

from random import Random
from types import SimpleNamespace

import pytest

from ledgermq.local.chaos.catalogue import nemesis
from ledgermq.local.chaos.catalogue.faults import KINDS
from ledgermq.local.errors import TrialError
from ledgermq.tooling.report.record import RunRecord
from tests.chaos import progress, relayed, run

FIELD = SimpleNamespace(links={"n0-n1": None}, brokers=[None] * 3)


@pytest.mark.parametrize(
    ("nodes", "without_vote", "faults", "expected"),
    [
        (3, set(), {"slow the leader": ("n0",), "name server forgets": ("s0",)}, True),
        (3, set(), {"slow the leader": ("n0",), "kill a follower": ("n1",)}, False),
        (5, set(), {"bandwidth limit": ("n0-n1", "n0-n2"), "kill a follower": ("n1",)}, True),
        (3, {"n0"}, {"kill the leader": ("n1",)}, False),
        (5, set(), {"bridge": ("n2",)}, True),
        (5, set(), {"clients cut off": ("clients",)}, False),
    ],
)
def test_healthy_majority(nodes, without_vote, faults, expected) -> None:
    assert progress.has_healthy_majority(nodes, without_vote, faults) is expected


def test_lists_name_faults_of_the_catalogue() -> None:
    assert {*KINDS, *relayed.FAULTS} >= progress.OF_NODES | progress.OF_LINKS | progress.HARMLESS


def test_stuck_majority_fails_the_run(monkeypatch) -> None:
    monkeypatch.setattr(nemesis, "RECOVERY_S", 0.01)
    strict = run.ProgressNemesis(FIELD, Random(1), RunRecord(1, (), 0))
    strict._without_vote = set()
    with pytest.raises(TrialError, match="No sends during pause the leader"):
        strict._hold({"pause the leader": ("n0",)}, 0)


def test_long_faults_leave_the_first_round_of_a_seed_as_it_was() -> None:
    def first_round(kinds):
        source = nemesis.Nemesis(FIELD, Random(1), RunRecord(1, (), 0), kinds)
        return [source._draw().name for _ in source._kinds]

    *short, first, second = first_round(None)
    assert {first, second} == {"slow the leader", "slow links of the leader"}
    assert short == first_round(short)


def test_a_full_run_begins_with_a_killed_leader_and_keeps_the_faults_of_its_seed() -> None:
    def faults(**options):
        source = nemesis.Nemesis(FIELD, Random(1), RunRecord(1, (), 0), **options)
        brought = []

        def bring(kinds, _tell):
            brought.append(([kind.name for kind in kinds], source._rng.random()))
            if len(brought) == 5:
                source.halt.set()

        source.bring = bring
        source.run(None, 0, print)
        return [names for names, _ in brought]

    assert faults(kills_leader=True) == [["kill the leader"], *faults()[:4]]
