"""Names the members that are slow, silent or behind, and replaces a slow leader (docs/adr/0013).

Each member applies the rule in `comparison` to all voters. Only a leader acts, and only on itself.
"""

from collections.abc import Mapping

from ledgermq.dledger.ids import NodeId, Standing

from . import transfer
from .comparison import Suspicion, Vitals, best_trip_ms, find_symptom
from .effects import ResetDataLinks, Role, TransferWanted
from .events import Measured
from .messages import TimeoutNow
from .state import RaftState

# An overloaded leader can look slow, and so would its successor. So the group rests after a move.
REST_MS = 600_000
# A former leader that is still slow after this time was not overloaded, so the rest ends.
_CONFIRMED_MS = 5000
# A leader whose entries wait this long without any commit cannot hand over.
_STUCK_MS = 3000
_SILENT_MS = 5000
_BEHIND_MS = 10_000
# The most that one comparison counts: a single long pause proves nothing.
_MAX_ELAPSED_MS = 1000


def on_measured(s: RaftState, e: Measured) -> None:
    """Compare the voters; give leadership up if this member is slow."""
    me = s.config.self_id
    vitals = {member: found for member, found in e.vitals.items() if member in s.config.voters}
    _update_suspicions(s, vitals)
    s.rests |= {m: s.now_ms + min(v.rest_ms, REST_MS) for m, v in vitals.items() if m != me}
    if s.role is not Role.LEADER or s.commit == s.log.last_index or s.commit != s.last_commit[0]:
        s.last_commit = s.commit, s.now_ms
    own = s.suspicions.get(me)
    if own is None or not own.is_acute or not own.symptom.delays_clients:
        return
    if s.role is not Role.LEADER:
        if s.now_ms >= s.moved_ms + _CONFIRMED_MS:
            s.rests.pop(me, None)
    elif s.config.moves_slow_leader and s.transfer_target is None:
        _move(s, own, vitals)


def _update_suspicions(s: RaftState, vitals: Mapping[NodeId, Vitals]) -> None:
    elapsed_ms, s.compared_ms = min(s.now_ms - s.compared_ms, _MAX_ELAPSED_MS), s.now_ms
    if not s.suspicions and all(found.is_calm for found in vitals.values()):
        return
    for member in sorted({*vitals, *s.suspicions}):
        symptom = find_symptom(member, vitals, s.config.quorum)
        if symptom is not None and member not in s.suspicions:
            s.suspicions[member] = Suspicion(symptom, s.now_ms)
        if (suspicion := s.suspicions.get(member)) is not None:
            suspicion.update(symptom, elapsed_ms)
            if suspicion.score_ms <= 0:
                del s.suspicions[member]


def _move(s: RaftState, own: Suspicion, vitals: Mapping[NodeId, Vitals]) -> None:
    """Hand leadership over; step down if that has failed, or if no entries arrive."""
    timing = s.config.timing
    is_stuck = s.now_ms - s.last_commit[1] >= _STUCK_MS
    has_tried = s.moved_term == s.term and s.moved_ms >= own.since_ms
    if s.is_resting and not has_tried and (not is_stuck or _reaches_majority(s, vitals)):
        return
    # A follower that has fallen behind since the first symptom may only lack a better leader.
    able = {
        peer: vitals[peer]
        for peer, p in s.counted.items()
        if peer in vitals and p.standing is Standing.MEMBER and transfer.is_fit(s, peer)
        if is_stuck or p.complete_ms > own.since_ms - _BEHIND_MS
    }
    if best_trip_ms(able, s.config.quorum) > timing.election_min_ms // 2:
        return  # no majority works without this member
    target = max(able, key=lambda peer: (peer not in s.suspicions, s.progress[peer].match))
    s.moved_term, s.moved_ms = s.term, s.now_ms
    s.rests[s.config.self_id] = s.now_ms + REST_MS
    if is_stuck or has_tried:
        _resign(s, target)
    else:
        s.emit(TransferWanted(target))


def _reaches_majority(s: RaftState, vitals: Mapping[NodeId, Vitals]) -> bool:
    """Return whether bytes of this leader's entries arrive; a large entry can take long."""
    reached = (
        p.match > s.commit or (p.in_flight and vitals[peer].bytes_per_ms.get(s.config.self_id))
        for peer, p in s.counted.items()
        if peer in vitals
    )
    return 1 + sum(map(bool, reached)) >= s.config.quorum


def _resign(s: RaftState, successor: NodeId) -> None:
    """Step down, which ends the lease. The order spares the followers their election timeout."""
    s.follow(s.term, None)
    s.bar()
    s.resigned_until_ms = s.barred_until_ms
    s.emit(ResetDataLinks())
    s.send(successor, TimeoutNow(s.config.self_id, s.term))


def on_peer_died(s: RaftState, peer: NodeId) -> None:
    """Forget what was known about a process."""
    s.suspicions.pop(peer, None)
    s.rests.pop(peer, None)
    s.returns.on_died(peer)


def laggards(s: RaftState) -> dict[NodeId, str]:
    """Return the voters that do not keep up, with the reasons; only a leader knows all of them."""
    found = {member: str(known.symptom) for member, known in s.suspicions.items() if known.is_slow}
    for peer, p in s.counted.items():
        if (silent_ms := s.now_ms - p.heard_ms) >= _SILENT_MS:
            found[peer] = f"it has not responded for {silent_ms // 1000} s"
        elif p.match < s.commit and s.now_ms - p.complete_ms >= _BEHIND_MS:
            found.setdefault(
                peer, f"it has not acknowledged {s.commit - p.match} committed entries"
            )
    return found
