"""Checks that the random runs can fail: each test breaks one rule of the core."""

from random import Random
from typing import Any

import pytest

from ledgermq.dledger.ids import NONE, Standing
from ledgermq.dledger.raft import admission, candidate, core, follower, replication, state
from ledgermq.dledger.raft.effects import Role
from ledgermq.dledger.raft.messages import PushReply, VoteReply
from ledgermq.dledger.raft.progress import Progress
from ledgermq.dledger.raft.quorum import Grant, quorum_value
from ledgermq.dledger.raft.state import RaftState

from .harness import Cluster
from .invariants import ViolationError
from .test_random import run_seed

SEEDS = 400


def first_violation(seeds: range = range(1, 1 + SEEDS)) -> str:
    """Return the name of the first invariant that a seed breaks.

    Logs that stay different do not count: many broken rules also make leaders step down.
    """
    for seed in seeds:
        try:
            run_seed(seed)
        except ViolationError as e:
            if e.name != "convergence":
                return e.name
        except AssertionError:
            return "assertion"
    return "nothing"


def ack_verified(s: RaftState) -> None:
    if s.leader is not None and s.push_session != NONE:
        s.send(s.leader, PushReply(s.config.self_id, s.term, s.push_session, True, s.verified))


def ack_durable_unverified(s: RaftState) -> None:
    if s.leader is not None and s.push_session != NONE:
        s.send(s.leader, PushReply(s.config.self_id, s.term, s.push_session, True, s.durable))


def commit_own_log_end(s: RaftState) -> None:
    matches = [p.match for p in s.progress.values()]
    index = quorum_value([*matches, s.log.last_index], s.config.quorum)
    if index >= s.term_first_index:
        s.advance_commit(index)


def count_every_ack(claims: list[tuple[Standing | None, int]], quorum: int) -> int:
    return quorum_value([value for _, value in claims], quorum)


def count_every_vote(own: Standing, grants: list[Grant], voters: int, quorum: int) -> bool:
    return len(grants) >= quorum


def admit_without_barrier(s: RaftState, p: Progress, standing: Standing, in_session: bool) -> None:
    p.standing = standing
    p.barrier = NONE


def be_member_when_elected(s: RaftState) -> None:
    s.standing = Standing.MEMBER
    replication._commit(s)
    admission.admit(s, again=False)


def count_pre_votes_as_votes(s: RaftState, m: VoteReply) -> None:
    if s.role is Role.CANDIDATE and m.granted:
        granted = s.pre_granted if s.pre_voting else s.granted
        granted[m.sender] = Grant(m.standing, m.holds_log)
        count = candidate._count_pre_votes if s.pre_voting else candidate._count_votes
        count(s)


@pytest.mark.parametrize(
    ("module", "name", "broken", "invariants"),
    [
        pytest.param(
            candidate, "_up_to_date", lambda s, m: True,
            {"leader_completeness", "committed_stays"}, id="votes for a shorter log",
        ),
        pytest.param(
            follower, "acknowledge", ack_verified, {"durable_acks"},
            id="acknowledges entries that are not durable",
        ),
        pytest.param(
            follower, "acknowledge", ack_durable_unverified,
            {"verified_acks", "commit_needs_quorum"},
            id="acknowledges entries that are not verified",
        ),
        pytest.param(
            replication, "evaluate_commit", commit_own_log_end, {"commit_needs_quorum"},
            id="counts itself before its fsync",
        ),
        pytest.param(
            state, "group_value", count_every_ack, {"commit_needs_quorum"},
            id="counts acknowledgements of nodes that lost their store",
        ),
        pytest.param(
            candidate, "elects", count_every_vote,
            {"leader_completeness", "one_leader_per_term", "committed_never_changes"},
            id="counts votes of nodes that lost their store",
        ),
        pytest.param(
            replication, "evaluate_commit", be_member_when_elected,
            {"commit_needs_quorum", "liveness"},
            id="counts itself before its first commit",
        ),
        pytest.param(
            admission, "record_standing", admit_without_barrier, {"admission_is_complete"},
            id="admits a node without a barrier",
        ),
    ],
)  # fmt: skip
@pytest.mark.thorough
def test_runs_detect_a_broken_rule(
    module: Any, name: str, broken: Any, invariants: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, name, broken)
    assert first_violation() in invariants


def test_runs_detect_a_vote_that_is_not_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.sim.store.SimStore.save_hard_state", lambda s, t, v, standing: None)
    assert first_violation() in {"durable_votes", "persisted_term", "persisted_standing"}


@pytest.mark.thorough
def test_runs_detect_pre_votes_counted_as_votes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(core._MESSAGES, VoteReply, count_pre_votes_as_votes)
    assert first_violation() in {"one_leader_per_term", "leader_completeness", "liveness"}


def restart_both_followers_of_an_isolated_leader() -> None:
    """The followers forget that they have heard the leader, whose lease is still valid."""
    cluster = Cluster(3, Random(1))
    cluster.start_all()
    assert cluster.run_until(lambda: cluster.ready_leader() is not None, 10_000)
    cluster.run(1000)
    leader = cluster.ready_leader()
    assert leader is not None
    cluster.network.forget(leader.name)  # so the leader notices no broken connection
    for name in sorted(cluster.nodes.keys() - {leader.name}):
        cluster.network.cut(leader.name, name)
        cluster.network.cut(name, leader.name)
        cluster.crash(name, hint_chance=0)
        cluster.start(name)
    assert cluster.run_until(lambda: cluster.ready_leader() not in (None, leader), 10_000)


def test_invariants_detect_a_vote_right_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    # Fewer than one in a thousand random runs get into this situation.
    restart_both_followers_of_an_isolated_leader()
    monkeypatch.setattr(core, "LEASE_SHARE", 0)
    with pytest.raises(ViolationError) as caught:
        restart_both_followers_of_an_isolated_leader()
    assert caught.value.name == "lease_is_exclusive"


def test_runs_detect_a_vote_while_the_leader_sends_heartbeats(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Rare: usually the refusals of other members or the pre-vote prevent the election.
    monkeypatch.setattr(RaftState, "hears_leader", lambda s: False)
    assert first_violation(range(250, 260)) == "lease_is_exclusive"
