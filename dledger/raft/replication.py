"""Replication by the leader: probes, pushes, acks, commits, and snapshots for removed entries.

Sources: the Raft paper 5.3, 5.4.2, 7; Ongaro's dissertation 10.2 (pipelining).
"""

from ledgermq.dledger.errors import InvariantError
from ledgermq.dledger.ids import NONE, NodeId, Standing

from . import admission, identity, transfer
from .effects import Fetch, Role, SendPush, SendSnapshot
from .events import Appended, Fetched
from .messages import InstallSnapshotReply, Push, PushReply
from .progress import Phase, Progress
from .state import RaftState

# Maximum number of runs in one push: their list must fit the head of a frame.
MAX_RUNS = 1000


def on_appended(s: RaftState, e: Appended) -> None:
    """Send entries that the leader has appended."""
    if s.role is not Role.LEADER:
        raise InvariantError(f"{e.count} entries appended by a {s.role.value}")
    prev_index, prev_term = s.log.last_index, s.log.last_term
    s.log.append(s.term, e.count)
    s.noop_requested = False
    runs = ((s.term, e.count),)
    for peer, p in s.progress.items():
        if e.token and p.next - 1 == prev_index and _takes(s, p, e.size_bytes):
            p.sent(s.log.last_index, e.size_bytes)
            push = Push(s.config.self_id, s.term, p.session, prev_index, prev_term, runs, s.commit)
            s.emit(SendPush(peer, e.token, push))
        else:
            replicate(s, peer)
    if e.is_durable:
        s.durable = s.log.last_index
        if s.config.quorum == 1:  # otherwise entries need the acks of others
            evaluate_commit(s)


def _takes(s: RaftState, p: Progress, size_bytes: int) -> bool:
    """Return whether a follower can be sent entries of this size now."""
    room = s.config.max_in_flight_bytes - p.in_flight_bytes
    is_free = p.linked and p.phase is Phase.REPLICATE and not p.fetch_token
    return is_free and size_bytes <= min(room, s.config.max_batch_bytes)


def replicate(s: RaftState, peer: NodeId) -> None:
    """Send a follower its next entries, a probe or a snapshot, as far as the window allows."""
    p = s.progress[peer]
    if not p.linked or p.fetch_token or p.phase is Phase.SNAPSHOT:
        return
    if p.next - 1 < s.log.base_index:
        _start_snapshot(s, peer, p)
        return
    if p.phase is Phase.PROBE:
        if p.probe_sent_ms is None:
            p.probe_sent_ms = s.now_ms
            s.emit(SendPush(peer, 0, _push(s, p, ())))
        return
    room = s.config.max_in_flight_bytes - p.in_flight_bytes
    if p.next <= s.log.last_index and room > 0:
        s.token_counter += 1
        p.fetch_token = s.token_counter
        last = s.log.last_within_runs(p.next, MAX_RUNS)
        max_bytes = min(room, s.config.max_batch_bytes)
        s.emit(Fetch(peer, p.fetch_token, p.next, last, max_bytes))


def _push(s: RaftState, p: Progress, runs: tuple[tuple[int, int], ...]) -> Push:
    prev = p.next - 1
    return Push(s.config.self_id, s.term, p.session, prev, s.log.term_at(prev), runs, s.commit)


def on_fetched(s: RaftState, e: Fetched) -> None:
    """Send the entries that were read, unless the session has changed meanwhile."""
    p = s.progress.get(e.peer)
    if p is None or p.fetch_token != e.token:
        return
    p.fetch_token = 0
    push = _push(s, p, e.runs)
    if s.log.runs(p.next, push.last_index) != e.runs:
        raise InvariantError(
            f"bytes fetched for {e.peer} from {p.next} are not the log's: {e.runs}"
        )
    p.sent(push.last_index, e.size_bytes)
    s.emit(SendPush(e.peer, e.token, push))
    replicate(s, e.peer)


def repeat_probes(s: RaftState) -> None:
    """Send probes to followers from which a reply is missing.

    Replies use the control connection and can be lost. Repeat a probe without a reply, and probe a
    follower that has stopped acknowledging pushes, or that may have received its whole snapshot.
    """
    late_ms = s.now_ms - s.config.timing.election_min_ms
    for peer, p in s.progress.items():
        if not p.linked:
            continue
        if p.phase is Phase.REPLICATE:
            if p.is_stuck():
                s.emit(SendPush(peer, 0, _push(s, p, ())))
        elif p.probe_sent_ms is not None and p.probe_sent_ms < late_ms:
            p.probe_sent_ms = s.now_ms
            s.emit(SendPush(peer, 0, _push(s, p, ())))


# --- snapshots ----------------------------------------------------------------------------------


def _start_snapshot(s: RaftState, peer: NodeId, p: Progress) -> None:
    """Send a snapshot instead of removed entries; pushes continue behind its base."""
    p.start_probing()
    p.phase = Phase.SNAPSHOT
    p.snapshot_base = s.log.base_index
    p.next = s.log.base_index + 1
    p.probe_sent_ms = s.now_ms
    s.emit(SendSnapshot(peer, p.session))


def on_begin_moved(s: RaftState) -> None:
    """Switch followers that need removed entries to a snapshot."""
    for peer, p in s.progress.items():
        if p.next - 1 >= s.log.base_index:
            continue
        if p.phase is Phase.SNAPSHOT:
            p.next = s.log.base_index + 1  # probes ask for the new base
        else:
            p.fetch_token = 0
            replicate(s, peer)


def on_snapshot_reply(s: RaftState, m: InstallSnapshotReply) -> None:
    """Record the reply as a sign of life. The shell sends the next part."""
    record_reply(s, m.sender, m.term)


# --- replies ------------------------------------------------------------------------------------


def record_reply(s: RaftState, sender: NodeId, term: int) -> Progress | None:
    """Record a reply; return the sender's progress.

    None: this member does not lead in `term`, or the sender was removed from the group.
    """
    if s.role is not Role.LEADER or term != s.term:
        return None
    p = s.progress.get(sender)
    if p is not None:
        p.heard_ms = s.now_ms
    return p


def on_push_reply(s: RaftState, m: PushReply) -> None:
    """Process an acknowledgement or refusal, unless it is of an earlier session."""
    p = record_reply(s, m.sender, m.term)
    if p is None or m.session != p.session or not p.linked:
        return
    standing = identity.counted_standing(s, m.sender, m.standing)
    admission.record_standing(s, p, standing, in_session=True)
    if s.role is not Role.LEADER:
        return
    if m.success:
        _on_ack(s, m, p)
    else:
        _on_refusal(s, m, p)
    replicate(s, m.sender)


def _on_ack(s: RaftState, m: PushReply, p: Progress) -> None:
    if p.phase is not Phase.SNAPSHOT:
        if m.match >= p.next:
            return  # not sent in this session, so not a reply to this leader
    elif p.snapshot_base <= m.match <= s.log.last_index:
        # It has the snapshot, whose base may be before the log's present one.
        p.next = m.match + 1
    else:
        return
    if p.phase is not Phase.REPLICATE:
        # Pushes end with an append, and so does this log. What a crash has left there may not.
        p.counts_from = min(p.next, s.log.last_index)
    p.phase = Phase.REPLICATE
    is_whole = m.match >= p.counts_from
    p.acked(m.match if is_whole else min(m.match, max(s.commit, s.term_first_index)))
    if m.match > s.commit or p.barrier is not None:
        evaluate_commit(s)
    transfer.proceed(s)


def _on_refusal(s: RaftState, m: PushReply, p: Progress) -> None:
    if m.prev_index <= p.match or m.prev_index >= p.next:
        return
    if p.phase is not Phase.REPLICATE and m.prev_index != p.next - 1:
        return
    has_snapshot = m.conflict_term == NONE and m.conflict_index > p.snapshot_base
    if p.phase is Phase.SNAPSHOT and not has_snapshot:
        return  # it has not received the whole snapshot yet
    if m.conflict_term == NONE:
        guess = m.conflict_index
    else:
        # Find the last index where the two logs can agree: not behind the follower's conflicting
        # term, and not behind the refused index.
        shared = s.log.last_at_or_below_term(m.conflict_term)
        if shared != NONE and s.log.term_at(shared) == m.conflict_term:
            guess = shared + 1
        else:
            guess = m.conflict_index
    p.start_probing()
    p.next = max(p.match + 1, min(guess, m.prev_index))


def evaluate_commit(s: RaftState) -> None:
    """Commit the entries that a quorum has on disk, if the last one is of the current term."""
    if s.standing is not Standing.MEMBER and identity.awaits_binding(s, s.config.self_id):
        return
    if _commit(s) and s.standing is not Standing.MEMBER:
        # All voters have an entry that is newer than this leader's damage, which is as good as an
        # admission.
        admission.become_member(s, s.config.self_id)
        _commit(s)
    admission.admit(s, again=False)


def _commit(s: RaftState) -> bool:
    """Commit entries; return whether an entry of the current term and list is committed."""
    index = s.held_by_quorum()
    if index < s.first_to_commit:
        return False
    s.advance_commit(index)
    return True
