"""Members whose store was lost or damaged: when their votes and acks count."""

from dataclasses import replace

import pytest

from ledgermq.dledger.ids import Standing
from ledgermq.dledger.raft.effects import Commit, PersistHardState, Role
from ledgermq.dledger.raft.events import (
    Appended,
    Bootstrap,
    Durable,
    Fetched,
    LinkDown,
    LinkUp,
    ListKnown,
    PeerDied,
)
from ledgermq.dledger.raft.messages import (
    HeartbeatReply,
    PushReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)

from .drive import N0, N1, N2, N3, N4, echo, heartbeat, leader, member, push, synced, vote

MEMBER, EMPTY, LOST, DAMAGED = Standing
LOG = ((1, 3),)


def grant(m, sender, standing=MEMBER, *, holds_log=True):
    """Reply to the present request of `m`."""
    s = m.core._s
    for_term = s.term + 1 if s.pre_voting else s.term
    m.receive(VoteReply(sender, s.term, for_term, True, s.pre_voting, standing, holds_log))


def elected_by_all(standing=LOST, log=LOG, others=(MEMBER, MEMBER)):
    """A leader that is not a member, with its no-op not written, and the sessions."""
    m = member(log=log, standing=standing)
    for peer in (N1, N2):
        m.step(LinkUp(peer))
    m.deadline()
    for _ in range(2):
        for peer, other in zip((N1, N2), others, strict=True):
            grant(m, peer, other, holds_log=bool(log))
    assert m.core.role is Role.LEADER
    return m, {peer: m.session(peer) for peer in (N1, N2)}


# --- reported standings ---------------------------------------------------------------------------


@pytest.mark.parametrize("standing", Standing)
def test_every_reply_contains_the_standing(standing):
    m = member(log=LOG, standing=standing)
    m.receive(vote(N2, 2, (9, 9), pre=True))
    assert m.sent(VoteReply) == [VoteReply(N0, 1, 2, True, True, standing, holds_log=True)]
    m.receive(heartbeat(2, seq=7))
    assert m.sent(HeartbeatReply) == [HeartbeatReply(N0, 2, 7, standing)]
    m.receive(push((), (2, 1), term=2))
    assert m.sent(PushReply) == [PushReply(N0, 2, 1, True, 2, standing=standing)]
    m.receive(push((), (9, 1), term=2))
    assert [r.standing for r in m.sent(PushReply)] == [standing]
    m.receive(push((), (9, 1), term=1))
    assert [(r.term, r.standing) for r in m.sent(PushReply)] == [(2, standing)]


@pytest.mark.parametrize("standing", Standing)
def test_vote_request_contains_the_standing(standing):
    m = member(log=LOG, standing=standing)
    m.deadline()
    assert [r.standing for r in m.sent(VoteRequest)] == [standing] * 2


@pytest.mark.parametrize(("log", "holds"), [((), False), (LOG, True)])
def test_vote_reports_whether_the_log_has_entries(log, holds):
    m = member(log=log, standing=EMPTY)
    m.receive(vote(N2, 2, (9, 9)))
    assert [r.holds_log for r in m.sent(VoteReply)] == [holds]


def test_vote_of_empty_store_is_persisted():
    m = member(standing=EMPTY)
    m.receive(vote(N1, 1))
    assert m.effects[0] == PersistHardState(1, N1, EMPTY)
    m.receive(vote(N2, 1))
    assert [r.granted for r in m.sent(VoteReply)] == [False]


def test_every_standing_waits_equally_long_after_a_restart():
    for standing in Standing:
        assert member(term=4, standing=standing).core.standing is standing
        core = member(term=4, standing=standing).core
        assert core.deadline_ms == member(term=4).core.deadline_ms


# --- being elected --------------------------------------------------------------------------------


@pytest.mark.parametrize("forgot", [EMPTY, LOST, DAMAGED])
def test_vote_of_non_member_does_not_count_in_majority(forgot):
    m = member(log=LOG)
    m.deadline()
    grant(m, N1, forgot)
    assert (m.core.role, m.core.term, m.core.missing_voters) == (Role.CANDIDATE, 1, (N2,))
    grant(m, N2)
    assert m.core.term == 2, "the pre-vote of a member does"
    grant(m, N1, forgot)
    assert m.core.role is Role.CANDIDATE
    grant(m, N2)
    assert m.core.role is Role.LEADER


def test_first_vote_of_a_voter_counts():
    # It may have been admitted, or wiped, since it voted.
    m = member(log=LOG)
    m.deadline()
    grant(m, N1, EMPTY)
    grant(m, N1, MEMBER)
    assert m.core.term == 1
    grant(m, N2)
    grant(m, N1, EMPTY)
    grant(m, N1, MEMBER)
    assert m.core.role is Role.CANDIDATE


def test_new_group_needs_votes_of_all():
    m = member(5, standing=EMPTY)
    m.deadline()
    for peer in (N1, N2, N4):
        grant(m, peer, EMPTY, holds_log=False)
    assert (m.core.missing_voters, m.core.needs_operator) == ((N3,), False)
    grant(m, N3, EMPTY, holds_log=False)
    assert m.effects[0] == PersistHardState(1, N0, EMPTY)
    for peer in (N1, N2, N4):
        grant(m, peer, EMPTY, holds_log=False)
    assert m.core.role is Role.CANDIDATE
    grant(m, N3, EMPTY, holds_log=False)
    assert (m.core.role, m.core.missing_voters) == (Role.LEADER, ())


def test_two_of_three_wiped_need_an_operator():
    m = member(log=LOG)
    m.deadline()
    grant(m, N1, EMPTY, holds_log=False)
    assert (m.core.missing_voters, m.core.needs_operator) == ((N2,), False)
    grant(m, N2, EMPTY, holds_log=False)
    assert (m.core.role, m.core.term) == (Role.CANDIDATE, 1)
    assert (m.core.missing_voters, m.core.needs_operator) == ((), True)


def test_voters_of_previous_attempt_are_not_missing():
    m = member(standing=EMPTY)
    m.deadline()
    grant(m, N1, EMPTY, holds_log=False)
    m.deadline()
    assert m.core.missing_voters == (N2,)
    m.deadline()
    assert m.core.missing_voters == (N1, N2), "two tries without an answer"
    m.receive(heartbeat(1))
    assert m.core.missing_voters == ()


def test_candidate_among_members_reports_no_missing_voters():
    m = member(5)
    m.deadline()
    grant(m, N1)
    assert (m.core.missing_voters, m.core.needs_operator) == ((), False)


def test_followers_and_leaders_report_no_missing_voters():
    assert member(standing=EMPTY).core.missing_voters == ()
    assert not member(standing=EMPTY).core.needs_operator
    assert leader()[0].core.missing_voters == ()


@pytest.mark.parametrize(
    ("own", "other", "gives_way"),
    [(LOST, MEMBER, True), (LOST, EMPTY, False), (MEMBER, MEMBER, False)],
)
def test_candidate_without_standing_gives_way_to_a_member(own, other, gives_way):
    m = member(log=LOG, standing=own)
    m.deadline()
    m.receive(replace(vote(N2, 2, (2, 1), pre=True), standing=other))
    assert [r.granted for r in m.sent(VoteReply)] == [True]
    assert m.core.deadline_ms == m.now_ms + (500 if gives_way else 50)
    for peer in (N1, N2):
        m.receive(VoteReply(peer, 1, 2, granted=True, pre=True))
    assert m.core.term == (1 if gives_way else 2)


@pytest.mark.parametrize("standing", [EMPTY, LOST, DAMAGED])
def test_non_member_does_not_take_over(standing):
    m = member(log=LOG, standing=standing)
    m.receive(heartbeat(2))
    m.receive(TimeoutNow(N1, 2))
    assert (m.effects, m.core.role) == ((), Role.FOLLOWER)


# --- a leader that is no member -------------------------------------------------------------------


def test_leader_becomes_member_when_it_commits_in_its_term():
    m, sessions = elected_by_all()
    m.step(Appended(1))
    m.step(Durable(3))
    for peer, standing in ((N1, LOST), (N2, MEMBER)):
        assert m.core.standing is LOST
        m.ack(peer, sessions[peer], 2)
        m.fetch(peer)
        m.ack(peer, sessions[peer], 3, standing)
    assert m.effects[0] == PersistHardState(2, N0, MEMBER), "on disk before anything else"
    assert m.all(Commit) == [Commit(3)]
    assert m.core.standing is MEMBER


def test_leader_without_standing_needs_acks_of_all_voters():
    m, sessions = elected_by_all()
    m.step(Appended(1))
    m.step(Durable(3))
    m.ack(N1, sessions[N1], 2)
    m.fetch(N1)
    m.ack(N1, sessions[N1], 3)
    assert (m.core.commit, m.core.standing) == (-1, LOST)


def test_two_members_are_a_majority_without_the_leader():
    m, sessions = elected_by_all()
    m.step(Appended(1))
    for peer in (N1, N2):
        m.ack(peer, sessions[peer], 2)
        m.fetch(peer)
        m.ack(peer, sessions[peer], 3)
    assert (m.core.durable, m.core.commit, m.core.standing) == (2, 3, MEMBER)


def test_own_disk_counts_in_the_step_that_makes_it_a_member():
    m, sessions = elected_by_all(others=(MEMBER, LOST))
    m.step(Appended(2))
    m.step(Durable(4))
    m.ack(N1, sessions[N1], 2)
    m.fetch(N1)
    m.ack(N1, sessions[N1], 4)
    m.ack(N2, sessions[N2], 2, LOST)
    m.fetch(N2)
    m.ack(N2, sessions[N2], 3, LOST)
    assert m.all(Commit) == [Commit(3), Commit(4)], "3 by all, then 4 by the two members"


def test_entry_of_old_term_on_all_members_is_not_committed():
    m, sessions = elected_by_all(standing=LOST, others=(LOST, LOST))
    for peer in (N1, N2):
        m.ack(peer, sessions[peer], 2, LOST)
    assert (m.core.commit, m.core.standing) == (-1, LOST)


# --- counting -------------------------------------------------------------------------------------


def both_hold(n1, n2):
    """Return the commit of a leader with entries 0..2 after these acks and standings."""
    m, sessions = synced()
    m.step(Appended(2))
    for peer in (N1, N2):
        token = m.core._s.progress[peer].fetch_token
        m.step(Fetched(peer, token, ((1, 2),), 200))
    m.step(Durable(2))
    m.ack(N1, sessions[N1], *n1)
    m.ack(N2, sessions[N2], *n2)
    return m.core.commit


@pytest.mark.parametrize("forgot", [EMPTY, LOST, DAMAGED])
def test_ack_of_non_member_does_not_count_in_majority(forgot):
    assert both_hold((2, MEMBER), (0, MEMBER)) == 2
    assert both_hold((2, forgot), (0, MEMBER)) == 0
    assert both_hold((2, forgot), (1, MEMBER)) == 1


def test_entries_on_all_voters_are_committed():
    assert both_hold((2, EMPTY), (1, LOST)) == 1
    assert both_hold((2, EMPTY), (2, LOST)) == 2


def test_check_quorum_does_not_count_non_members():
    m, _ = synced()
    m.tick(900)
    m.receive(echo(N1, 1, 1, EMPTY))
    m.tick(100)
    assert m.core.role is Role.FOLLOWER


def test_check_quorum_accepts_all_voters():
    m, _ = synced()
    for _ in range(20):
        m.tick(100)
        m.receive(echo(N1, 1, 1, EMPTY))
        m.receive(echo(N2, 1, 1, LOST))
    assert m.core.role is Role.LEADER
    assert m.core.joiners == {N1: EMPTY, N2: LOST}


def test_broken_connection_keeps_known_standing():
    # n2 is silent; n1 only reconnects for pushes.
    m, _ = synced()
    m.tick(600)
    m.receive(echo(N1, 1, 1))
    m.step(LinkDown(N1))
    m.tick(500)
    assert m.core.role is Role.LEADER
    m.step(LinkUp(N1))
    m.tick(100)
    assert m.core.role is Role.LEADER


def test_lease_does_not_count_non_members():
    m, _ = synced()
    m.receive(echo(N1, 1, 1, EMPTY))
    assert m.core.lease_until_ms < 0
    m.receive(echo(N2, 1, 1))
    assert m.core.lease_until_ms > 0


def test_the_lease_may_count_all_voters():
    m, _ = synced()
    m.receive(echo(N1, 1, 1, EMPTY))
    m.receive(echo(N2, 1, 1, LOST))
    assert m.core.lease_until_ms > 0


@pytest.mark.parametrize("second", [EMPTY, DAMAGED])
def test_leader_steps_down_when_a_majority_may_have_forgotten_its_successor(second):
    m, sessions = synced()
    m.receive(echo(N1, 1, 1, EMPTY))
    assert m.core.role is Role.LEADER
    m.ack(N2, sessions[N2], 0, second)
    assert m.core.role is Role.FOLLOWER


def test_empty_store_that_knows_a_list_votes_as_a_damaged_one():
    m = member(1, standing=EMPTY)
    m.step(ListKnown())
    m.deadline()
    assert (m.core.role, m.core.needs_operator) == (Role.CANDIDATE, True)
    m.receive(vote(N1, 1, pre=True))
    assert [reply.standing for reply in m.sent(VoteReply)] == [DAMAGED]


def test_empty_store_that_is_alone_first_waits_for_a_group_that_has_grown_from_it():
    assert member(1, standing=EMPTY).core.deadline_ms > 500 > member(1).core.deadline_ms


def bootstrapped():
    """A leader of three that one EMPTY store has elected; the other node is away."""
    m = member(log=((1, 2),), standing=DAMAGED)
    m.step(LinkUp(N1))
    m.step(Bootstrap())
    m.deadline()
    m.receive(VoteReply(N1, 1, 2, True, True, EMPTY))
    m.receive(VoteReply(N1, 1001, 1001, True, False, EMPTY))
    return m, m.session(N1)


def test_bootstrap_counts_any_standing_until_a_majority_is_admitted():
    m, session = bootstrapped()
    m.step(Appended(1, is_durable=True))
    m.ack(N1, session, 1, EMPTY)
    m.fetch(N1)
    m.ack(N1, session, 2, EMPTY)
    assert (m.core.commit, m.core.standing, m.core.bootstraps) == (2, MEMBER, True)
    m.ack(N1, session, 2, MEMBER)
    assert not m.core.bootstraps


def test_bootstrap_ends_when_another_member_leads():
    m = member()
    m.step(Bootstrap())
    m.receive(heartbeat(1))
    assert not m.core.bootstraps


def test_heartbeat_reply_does_not_make_a_follower_a_member():
    # It may be from before the follower's restart.
    m, sessions = synced()
    m.receive(echo(N1, 1, 1, EMPTY))
    m.receive(echo(N1, 1, 1))
    assert m.core.joiners == {N1: EMPTY}
    m.ack(N1, sessions[N1], 0)
    assert m.core.joiners == {}


def test_reply_of_old_session_does_not_change_standing():
    m, sessions = synced()
    m.receive(echo(N1, 1, 1, EMPTY))
    m.step(LinkUp(N1))
    m.ack(N1, sessions[N1], 0)
    assert m.core.joiners == {N1: EMPTY}


def test_follower_with_unknown_standing_is_no_member():
    m, _ = leader(5, noop=False)
    assert m.core.joiners == {}
    assert m.core._s.progress[N1].standing is MEMBER, "it voted"
    assert m.core._s.progress[N4].standing is None
    m.receive(echo(N4, 1, 1))
    assert m.core._s.progress[N4].standing is MEMBER


def test_a_follower_has_no_joiners():
    m = member()
    m.step(PeerDied(N1))
    assert m.core.joiners == {}
