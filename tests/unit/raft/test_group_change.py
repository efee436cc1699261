import pytest

from ledgermq.dledger.errors import InvariantError
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.raft.effects import Commit, Fetch, Role
from ledgermq.dledger.raft.events import (
    Appended,
    Durable,
    GroupChanged,
    LinkDown,
    LinkUp,
    TransferRequested,
)
from ledgermq.dledger.raft.messages import Heartbeat, Push, VoteReply, VoteRequest

from .drive import N0, N1, N2, N3, echo, leader, member, synced, vote

ALL, WITH_N3, WITHOUT_N2 = (N0, N1, N2), (N0, N1, N2, N3), (N0, N1)
TOO_FEW = "no majority of the new members is up to date"


@pytest.mark.parametrize(
    ("prepare", "changed_at", "voters", "reason"),
    [
        pytest.param(lambda _: None, -1, WITH_N3, "", id="one more"),
        pytest.param(lambda _: None, -1, WITHOUT_N2, "", id="one less"),
        pytest.param(lambda _: None, -1, ALL, "", id="a learner only"),
        pytest.param(lambda _: None, 1, WITH_N3, "not committed", id="the last change is open"),
        pytest.param(
            lambda m: m.step(TransferRequested(N1)), -1, WITH_N3, "handed over", id="a hand-over"
        ),
        pytest.param(lambda m: m.step(LinkDown(N1)), -1, WITHOUT_N2, TOO_FEW, id="n1 is away"),
        pytest.param(lambda m: m.step(LinkDown(N2)), -1, WITHOUT_N2, "", id="the dead one leaves"),
        pytest.param(
            lambda m: m.receive(echo(N2, 1, 1, Standing.EMPTY)),
            -1,
            ALL,
            "n2 is being filled",
            id="a member has lost its store",
        ),
    ],
)
def test_a_change_must_wait(prepare, changed_at, voters, reason):
    m, _ = synced()
    prepare(m)
    found = m.core.change_obstacle(changed_at, voters)
    assert reason in found if reason else found == ""


def test_a_new_leader_commits_its_own_entry_first():
    m, _ = leader()
    assert "not committed" in m.core.change_obstacle(-1, WITH_N3)


@pytest.mark.parametrize("voters", [(N0, N1, N3), (N1, N2)], ids=["two at once", "itself"])
def test_a_leader_never_appends_such_a_change(voters):
    m, _ = synced()
    with pytest.raises(InvariantError, match="in one step"):
        m.core.change_obstacle(-1, voters)


def append(m, *receivers):
    """One entry, on this disk and sent to these followers."""
    wanted = m.step(Appended(1))
    for peer in receivers:
        m.effects = wanted
        m.fetch(peer)
    m.step(Durable(m.core.log.last_index))


def test_a_learner_gets_the_log_and_does_not_count():
    m, sessions = synced()
    m.step(LinkUp(N3))
    m.step(GroupChanged(ALL, (N3,)))
    assert m.core.lacks(N3) is None
    learner = m.session(N3)
    m.ack(N3, learner, 0)
    append(m, N1, N3)
    assert m.core.lacks(N3) == 1
    m.ack(N3, learner, 1)
    assert (m.core.lacks(N3), m.core.commit) == (0, 0)
    m.ack(N1, sessions[N1], 1)
    assert m.core.commit == 1


def append_list(m, voters):
    """Append a list, and send it to n1."""
    group = GroupChanged(voters, (), m.core.log.last_index + 1)
    m.step(Appended(1, is_durable=True, group=group))
    receivers = {e.peer for e in m.all(Fetch)}
    m.fetch(N1)
    return receivers


def test_a_new_voter_counts_at_once():
    m, sessions = synced()
    append_list(m, WITH_N3)
    m.ack(N1, sessions[N1], 1)
    assert m.core.commit == 0


def test_a_removed_member_gets_nothing_more_and_does_not_count():
    m, sessions = synced()
    assert append_list(m, WITHOUT_N2) == {N1}
    m.ack(N2, sessions[N2], 1)
    assert m.core.commit == 0
    m.tick(150)
    assert {to for to in (N1, N2) if m.sent(Heartbeat, to)} == {N1}


def test_entries_before_a_list_are_committed_only_with_it():
    m, sessions = synced()
    append(m, N1)
    append_list(m, WITHOUT_N2)
    m.ack(N1, sessions[N1], 1)
    assert m.core.commit == 0
    assert m.core.steady_state_of_leader() is None
    m.ack(N1, sessions[N1], 2)
    assert m.all(Commit) == [Commit(2)]


@pytest.mark.parametrize("learners", [(), (N0,)], ids=["removed", "learner"])
def test_member_without_a_vote_compares_only_the_log_before_its_list(learners):
    m = member(log=((1, 6),))
    m.step(GroupChanged((N1, N2, N3), learners, 3))
    for candidate, last, granted in ((N1, 2, True), (N2, 1, False), (N3, 1, False)):
        assert not m.core.needs_operator
        m.receive(vote(candidate, 2, (last, 1), pre=True))
        assert [reply.granted for reply in m.sent(VoteReply)] == [granted]
    assert m.core.needs_operator, "it has more than a majority, and cannot lead"


@pytest.mark.parametrize("voters", [(N1, N2), ALL])
def test_only_voters_ask_for_votes(voters):
    m = member()
    m.step(GroupChanged(voters, (N3,)))
    m.deadline()
    assert bool(m.sent(VoteRequest)) == (N0 in voters)
    assert not m.sent(VoteRequest, N3)


def test_a_new_leader_replicates_to_learners():
    m, _ = leader(learners=(N3,))
    assert m.core.role is Role.LEADER
    m.step(LinkUp(N3))
    assert m.sent(Push, NodeId("n3"))
