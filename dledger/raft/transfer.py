"""Handing leadership over.

Source: Ongaro's dissertation 3.10. An order to take over (TimeoutNow) cannot be revoked.
"""

from ledgermq.dledger.ids import NodeId, Standing

from .effects import Role, TransferEnded, TransferWanted
from .messages import TimeoutNow
from .progress import Phase, Progress
from .returns import FIRST_WAIT_MS
from .state import RaftState

# An order that is open for this time plus the longest election timeout ends only with the term.
_UNSETTLED_GRACE_MS = 3000
# A follower that did not take over may be unable to serve. For this time it is the last choice.
_DECLINED_MS = FIRST_WAIT_MS
# A leader without room retries a hand-over sooner.
_FULL_RETRY_MS = 2000
# Assumed for a follower that reports no backlog: more than a ready one has, less than a replay.
_UNKNOWN_BACKLOG = 1000


def on_transfer(s: RaftState, target: NodeId | None) -> None:
    """Start a hand-over to `target`, or to the best follower if None."""
    if s.role is not Role.LEADER:
        return
    if target is None:
        target = _best_follower(s)
    if target is None:
        s.emit(TransferEnded("no follower is connected"))
    elif target not in s.config.peers:
        s.emit(TransferEnded("no such follower"))
    elif s.progress[target].standing is not Standing.MEMBER:
        s.emit(TransferEnded(f"{target} is not admitted as a member yet"))
    else:
        s.transfer_target = target
        s.transfer_sent = False
        s.transfer_deadline_ms = s.now_ms + s.config.timing.election_min_ms
        proceed(s)


def on_cannot_serve(s: RaftState) -> None:
    """Hand over to a follower that can serve, and do not ask for votes for a while."""
    s.bar()
    if s.role is Role.LEADER and s.transfer_target is None:
        target = _best_follower(s)
        if target is not None and _has_room(s.progress[target]):
            on_transfer(s, target)


def _best_follower(s: RaftState, max_percent: int = 100) -> NodeId | None:
    able = [(peer, p) for peer, p in s.counted.items() if _can_take_over(s, p)]
    best = max(
        (f for f in able if f[1].disk.percent <= max_percent),
        key=lambda f: (_has_room(f[1]), is_fit(s, f[0]), _since_declined_ms(s, f[1]), _done(f[1])),
        default=None,
    )
    return best[0] if best is not None else None


def _done(p: Progress) -> int:
    """Estimate the last entry that a follower has applied; it cannot serve during a replay."""
    return p.match - (_UNKNOWN_BACKLOG if p.unapplied is None else p.unapplied)


def is_fit(s: RaftState, peer: NodeId) -> bool:
    """Return whether a follower has room for messages, and is not slow."""
    found = s.suspicion_of(peer)
    return _has_room(s.progress[peer]) and not (found and found.is_slow)


def _has_room(p: Progress) -> bool:
    return not p.disk.is_full


def _since_declined_ms(s: RaftState, p: Progress) -> int:
    """Return how long ago it failed to take over, at most `_DECLINED_MS`."""
    return min(s.now_ms - p.declined_ms, _DECLINED_MS)


def _can_take_over(s: RaftState, p: Progress) -> bool:
    """Return whether it is a connected member that answered lately.

    This leader accepts no appends until the target has taken over.
    """
    silence_ms = s.now_ms - p.heard_ms
    recent = silence_ms < s.config.timing.election_min_ms // 2
    return p.linked and recent and p.standing is Standing.MEMBER


def proceed(s: RaftState) -> None:
    """Send TimeoutNow once the target and a quorum have all entries.

    The next term fails the sends that this leader has not committed by then. The wait for the
    quorum ends after half of the hand-over's time, because this leader's disk may have stalled.
    """
    target = s.transfer_target
    if target is None or s.transfer_sent:
        return
    may_wait = s.now_ms < s.transfer_deadline_ms - s.config.timing.election_min_ms // 2
    if may_wait and s.held_by_quorum() < s.log.last_index:
        return
    p = s.progress[target]
    if p.match == s.log.last_index and p.standing is Standing.MEMBER:
        s.transfer_sent = True
        s.unsettled_transfers[target] = (s.heartbeat_seq, s.now_ms)
        s.send(target, TimeoutNow(s.config.self_id, s.term))


def settle(s: RaftState, peer: NodeId, heartbeat_seq: int) -> None:
    """Close an order to `peer` if it has replied to a later heartbeat, so has not obeyed it."""
    order = s.unsettled_transfers.get(peer)
    if order is not None and heartbeat_seq > order[0]:
        del s.unsettled_transfers[peer]
        if peer == s.transfer_target and s.transfer_sent:
            _give_up(s, peer)


def on_peer_died(s: RaftState, peer: NodeId) -> None:
    """Close the order to a member whose process ended."""
    s.unsettled_transfers.pop(peer, None)


def has_stale_order(s: RaftState) -> bool:
    """Return whether an order has been open for so long that this leader must end its term."""
    oldest_ms = s.now_ms - s.config.timing.election_max_ms - _UNSETTLED_GRACE_MS
    return any(sent_ms <= oldest_ms for _, sent_ms in s.unsettled_transfers.values())


def on_tick(s: RaftState) -> None:
    """End a hand-over that takes too long; start one to a preferred member."""
    if s.transfer_target is not None and s.now_ms >= s.transfer_deadline_ms:
        _give_up(s, s.transfer_target)
    proceed(s)
    _prefer(s)


def _give_up(s: RaftState, target: NodeId) -> None:
    s.transfer_target, s.transfer_sent = None, False
    s.progress[target].declined_ms = s.now_ms
    s.emit(TransferEnded(f"{target} did not take over in time"))


def _prefer(s: RaftState) -> None:
    """Start a hand-over to a better leader, if it has all committed entries.

    If this leader's disk lacks room, that is a member with room, immediately. Otherwise it is a
    preferred member, after some time without changes in the group.
    """
    if s.transfer_target:
        return
    wanted: tuple[NodeId | None, ...] = ()
    retry_ms = _DECLINED_MS
    if s.disk.successor_percent is not None:
        wanted, retry_ms = (_best_follower(s, s.disk.successor_percent),), _FULL_RETRY_MS
    elif s.now_ms - s.calm_since_ms >= s.config.timing.preferred_calm_ms:
        preferred = s.config.preferred if s.config.self_id not in s.config.preferred else ()
        wanted = tuple(peer for peer in preferred if _may_return(s, peer))
    for peer in wanted:
        p = s.counted.get(peer) if peer is not None else None
        if peer is None or p is None or _since_declined_ms(s, p) < retry_ms or not _has_room(p):
            continue
        if p.phase is Phase.REPLICATE and p.match >= s.commit and _can_take_over(s, p):
            s.calm_since_ms = s.now_ms
            s.emit(TransferWanted(peer))
            return


def _may_return(s: RaftState, peer: NodeId) -> bool:
    if peer in s.progress and s.progress[peer].disk.percent > s.disk.return_percent:
        return False
    # Slower fsyncs do not matter at a leader, unless they make its election fail.
    found, limit_ms = s.suspicion_of(peer), s.config.timing.election_min_ms // 2
    if found and (found.symptom.delays_clients or found.symptom.own_ms > limit_ms):
        return False
    # During a rest, a member that is slow only as leader could not be replaced again.
    return s.returns.is_due(peer, s.now_ms) and not s.is_resting
