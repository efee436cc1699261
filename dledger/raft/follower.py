"""A follower: heartbeats, entries, snapshots, admission, and taking over leadership.

Source: the Raft paper 5.3; refusals name the conflicting term, as in its last paragraphs.
"""

from ledgermq.dledger.errors import InvariantError
from ledgermq.dledger.ids import NONE, NodeId, Standing

from . import admission, candidate, identity
from .effects import AcceptEntries, ReceiveSnapshot, Role
from .events import SnapshotInstalled
from .log_view import LogView
from .messages import Admit, Heartbeat, HeartbeatReply, InstallSnapshot, Push, PushReply, TimeoutNow
from .state import RaftState


def _given_up(s: RaftState) -> str:
    return (
        ". The group has continued without entries that this node has, for example after"
        f" {s.config.names.recover} or a restore. {s.config.names.refill}"
    )


def _hear_leader(s: RaftState, sender: NodeId) -> None:
    """Follow the sender, which leads in the current term, and restart the election timeout."""
    if s.role is Role.LEADER:
        raise InvariantError(f"two leaders in term {s.term}: {s.config.self_id} and {sender}")
    if s.leader not in (None, sender):
        raise InvariantError(f"two leaders in term {s.term}: {s.leader} and {sender}")
    s.follow(s.term, sender)
    identity.check_own_store(s)
    s.bootstraps = False
    s.refused.clear()
    s.leader_heard_ms = s.now_ms
    s.hinted_until_ms = min(s.hinted_until_ms, s.now_ms)
    s.reset_election_deadline()


def on_heartbeat(s: RaftState, m: Heartbeat) -> None:
    """Follow the leader and its commit index; reply to the heartbeat."""
    if m.term == s.term:
        _hear_leader(s, m.sender)
        s.heartbeat_commit = m.commit
        _follow_commit(s, m.commit)
    reply = HeartbeatReply(s.config.self_id, s.term, m.seq, s.standing, s.disk.report.code)
    s.send(m.sender, reply)


def on_push(s: RaftState, m: Push) -> None:
    """Compare a push with this log, replace entries that differ, append new ones, acknowledge."""
    if not _opens(s, m):
        return
    if not _prev_matches(s, m):
        s.send(m.sender, _refusal(s, m))
        return
    first = s.log.first_divergence(m.prev_index + 1, m.runs)
    s.verified = max(s.verified, first - 1)
    _follow_commit(s, m.commit)
    if first > m.last_index:
        # The push is a probe or a repetition.
        acknowledge(s)
        return
    # Acknowledge and commit after the write, which can fail.
    _accept(s, m, first)
    s.verified = m.last_index


def _opens(s: RaftState, m: Push | InstallSnapshot) -> bool:
    """Return whether the message is from the leader, in its newest session."""
    if m.term < s.term:
        s.send(
            m.sender,
            PushReply(
                s.config.self_id,
                s.term,
                m.session,
                success=False,
                match=NONE,
                standing=s.standing,
            ),
        )
        return False
    _hear_leader(s, m.sender)
    if m.session < s.push_session or m.session <= s.failed_session:
        return False
    s.push_session = m.session
    return True


def _follow_commit(s: RaftState, leader_commit: int) -> None:
    s.leader_commit = max(s.leader_commit, leader_commit)
    s.advance_commit(min(s.leader_commit, s.verified))


def _prev_matches(s: RaftState, m: Push) -> bool:
    # Entries before the base are committed, so every leader has the same ones.
    return m.prev_index < s.log.base_index or s.log.holds(m.prev_index, m.prev_term)


def _refusal(s: RaftState, m: Push) -> PushReply:
    if m.prev_index > s.log.last_index:
        conflict_term, conflict_index = NONE, s.log.last_index + 1
    else:
        conflict_term = s.log.term_at(m.prev_index)
        conflict_index = s.log.first_of_term_at(m.prev_index)
    return PushReply(
        s.config.self_id,
        s.term,
        m.session,
        success=False,
        match=NONE,
        prev_index=m.prev_index,
        conflict_term=conflict_term,
        conflict_index=conflict_index,
        standing=s.standing,
    )


def _accept(s: RaftState, m: Push, first: int) -> None:
    truncate_from = None
    if first <= s.log.last_index:
        if first <= s.commit:
            raise InvariantError(
                f"leader {m.sender} of term {m.term} would cut index {first},"
                f" which is committed here (commit {s.commit}){_given_up(s)}"
            )
        truncate_from = first
        s.log.truncate(first)
        s.durable = min(s.durable, first - 1)
    index = m.prev_index + 1
    for term, count in m.runs:
        fresh = min(count, index + count - first)
        if fresh > 0:
            s.log.append(term, fresh)
        index += count
    s.emit(AcceptEntries(truncate_from, first))


def on_accept_failed(s: RaftState, first: int) -> None:
    """Remove accepted entries that could not be written.

    Ignore the rest of the session: otherwise the leader would send the same entries repeatedly.
    """
    if s.commit >= first:
        raise InvariantError(f"entry {first} is committed but cannot be written")
    s.log.truncate(first)
    s.verified = min(s.verified, first - 1)
    s.durable = min(s.durable, first - 1)
    s.failed_session = s.push_session
    s.bar()


def on_durable(s: RaftState) -> None:
    """Commit and acknowledge entries that are on disk now."""
    _follow_commit(s, NONE)
    acknowledge(s)


def acknowledge(s: RaftState) -> None:
    """Acknowledge the entries that are both equal to the leader's and on disk."""
    if s.leader is None or s.role is not Role.FOLLOWER or s.push_session == NONE:
        return
    match = min(s.verified, s.durable)
    s.send(
        s.leader,
        PushReply(
            s.config.self_id, s.term, s.push_session, success=True, match=match, standing=s.standing
        ),
    )


def on_timeout_now(s: RaftState, m: TimeoutNow) -> None:
    """Take over from the leader: ask for votes without a pre-vote."""
    able = s.config.votes and s.standing is Standing.MEMBER and not s.barred
    if able and m.term == s.term and s.role is Role.FOLLOWER and s.leader == m.sender:
        candidate.start_election(s, forced=True)


def on_admit(s: RaftState, m: Admit) -> None:
    """Become a member again: the leader confirms that this log has all committed entries."""
    if m.term != s.term or s.leader != m.sender or m.session != s.push_session:
        return
    if s.standing is not Standing.MEMBER:
        admission.become_member(s, m.sender)
    acknowledge(s)


# --- snapshots ----------------------------------------------------------------------------------


def on_install_snapshot(s: RaftState, m: InstallSnapshot) -> None:
    """Take a part of a snapshot: the leader no longer has the entries that this log lacks."""
    if not _opens(s, m):
        return
    if wants_snapshot(s, m):
        s.emit(ReceiveSnapshot(m))
        return
    # This log has the base entry, so pushes can continue behind it.
    s.verified = max(s.verified, m.base_index)
    acknowledge(s)


def wants_snapshot(s: RaftState, m: InstallSnapshot) -> bool:
    """Return whether this snapshot belongs to the session and the log must be emptied for it."""
    current = m.term == s.term and m.session == s.push_session and m.session > s.failed_session
    if not current or m.base_index < s.log.base_index or s.log.holds(m.base_index, m.base_term):
        return False
    if m.base_index <= s.commit:
        raise InvariantError(
            f"leader {m.sender} of term {m.term} says that entry {m.base_index} is of term"
            f" {m.base_term}; it is committed here with another (commit {s.commit}){_given_up(s)}"
        )
    return True


def on_snapshot_installed(s: RaftState, e: SnapshotInstalled) -> None:
    """Continue with an empty log behind the snapshot's base, which is committed."""
    if e.session != s.push_session or e.base_index <= max(s.verified, s.commit):
        raise InvariantError(
            f"the log was emptied up to {e.base_index} for session {e.session}, in session"
            f" {s.push_session} with {s.verified} verified and commit {s.commit}"
        )
    s.log = LogView((), e.base_index, e.base_term)
    s.durable = s.verified = s.commit = e.base_index
    acknowledge(s)
