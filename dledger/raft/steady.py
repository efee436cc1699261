"""Steady replication: a leader sends new entries, and followers append and acknowledge them.

While nothing else happens, the shell may do this by itself, without a step for each message. The
core provides the state to start from, and `RaftCore.end_steady` adds the progress to its own state.
Steady replication counts the majority itself; the core checks the result with its own rule.
"""

from collections import deque
from typing import NamedTuple, Protocol, cast

from ledgermq.dledger.errors import InvariantError
from ledgermq.dledger.ids import NONE, NodeId, Standing

from .effects import Role
from .progress import Phase
from .state import RaftState


class FollowerProgress(NamedTuple):
    """A follower when the leader starts steady replication.

    Attributes:
        peer: its id.
        session: session of the pushes; None: it has no connection, so it gets none.
        match: highest index that it has on disk.
        in_flight_bytes: bytes sent and not acknowledged.
        counts: whether it counts in a majority.
    """

    peer: NodeId
    session: int | None
    match: int
    in_flight_bytes: int
    counts: bool


class LeaderSteadyState(NamedTuple):
    """The state from which a leader starts steady replication."""

    term: int
    last_index: int
    durable: int
    commit: int
    quorum: int
    max_push_bytes: int
    max_in_flight_bytes: int
    followers: list[FollowerProgress]


class FollowerSteadyState(NamedTuple):
    """The state from which a follower starts steady replication."""

    leader: NodeId
    term: int
    session: int
    last_index: int
    durable: int
    commit: int
    leader_commit: int


class Steady(Protocol):
    """The progress of steady replication, at a leader or a follower."""

    @property
    def last_index(self) -> int:
        """Last entry of the log."""

    @property
    def durable(self) -> int:
        """Last entry on this member's disk."""

    @property
    def commit(self) -> int:
        """Last entry that is committed."""


class Leading(Steady, Protocol):
    """A leader's progress."""

    def followers(self) -> list[tuple[NodeId, int, int, int]]:
        """Return peer, match, time of the last acknowledgement, and bytes in flight.

        Followers without a connection are left out.
        """


class Following(Steady, Protocol):
    """A follower's progress."""

    @property
    def leader_commit(self) -> int:
        """Highest commit index that the leader has sent."""

    @property
    def heard_ms(self) -> int:
        """Time of the last push; 0: there was none."""


def state_of_leader(s: RaftState) -> LeaderSteadyState | None:
    """Return what a leader starts from; None: a step must come first."""
    is_settled = s.commit >= s.first_to_commit and s.log.last_term == s.term
    if s.role is not Role.LEADER or not is_settled or s.transfer_target is not None:
        return None
    if s.standing is not Standing.MEMBER or not s.config.votes:
        return None
    followers: list[FollowerProgress] = []
    for peer, p in s.progress.items():
        is_member = p.standing is Standing.MEMBER
        if p.linked and not (
            is_member
            and p.phase is Phase.REPLICATE
            and p.next - 1 == s.log.last_index
            and not p.fetch_token
            and p.counts_from <= s.commit + 1
        ):
            return None
        counts = is_member and peer in s.config.voters
        session = p.session if p.linked else None
        followers.append(FollowerProgress(peer, session, p.match, p.in_flight_bytes, counts))
    if sum(f.counts for f in followers) + 1 < s.config.quorum or s.held_by_quorum() > s.commit:
        return None
    return LeaderSteadyState(
        s.term,
        s.log.last_index,
        s.durable,
        s.commit,
        s.config.quorum,
        s.config.max_batch_bytes,
        s.config.max_in_flight_bytes,
        followers,
    )


def state_of_follower(s: RaftState) -> FollowerSteadyState | None:
    """Return what a follower starts from; None: a step must come first."""
    log = s.log
    is_open = s.push_session > max(s.failed_session, NONE) and s.standing is Standing.MEMBER
    is_equal = s.verified == log.last_index and log.last_term == s.term
    if s.role is not Role.FOLLOWER or s.leader is None or not is_open or not is_equal:
        return None
    if min(s.leader_commit, s.verified) > s.commit:
        return None
    return FollowerSteadyState(
        s.leader, s.term, s.push_session, log.last_index, s.durable, s.commit, s.leader_commit
    )


def match_of(s: RaftState, steady: Steady | None, peer: NodeId) -> int:
    """Return the highest index that a follower is known to have on disk."""
    if steady is not None and s.role is Role.LEADER:
        for follower, match, _, _ in cast(Leading, steady).followers():
            if follower == peer:
                return match
    p = s.progress.get(peer)
    return p.match if p else NONE


def end(s: RaftState, steady: Steady) -> None:
    """Add the progress to the state; the role has not changed since the start."""
    if s.role is Role.LEADER:
        _end_leading(s, cast(Leading, steady))
    else:
        _end_following(s, cast(Following, steady))


def _end_leading(s: RaftState, steady: Leading) -> None:
    if steady.last_index > s.log.last_index:
        s.log.append(s.term, steady.last_index - s.log.last_index)
        s.noop_requested = False
    s.durable = steady.durable
    for peer, match, heard_ms, in_flight_bytes in steady.followers():
        p = s.progress[peer]
        p.heard_ms = max(p.heard_ms, heard_ms)
        p.match, p.next = match, steady.last_index + 1
        p.in_flight = deque([(steady.last_index, in_flight_bytes)] if in_flight_bytes else ())
        p.in_flight_bytes = in_flight_bytes
    _commit(s, steady, s.held_by_quorum())


def _end_following(s: RaftState, steady: Following) -> None:
    if steady.last_index > s.log.last_index:
        s.log.append(s.term, steady.last_index - s.log.last_index)
        s.verified = steady.last_index
        s.leader_heard_ms = max(s.leader_heard_ms, steady.heard_ms)
        s.hinted_until_ms = min(s.hinted_until_ms, steady.heard_ms)
        s.deadline_ms = steady.heard_ms + s.timeout_ms
    s.durable = steady.durable
    s.leader_commit = steady.leader_commit
    _commit(s, steady, min(s.leader_commit, s.verified))


def _commit(s: RaftState, steady: Steady, index: int) -> None:
    """Take over the commit index of steady replication.

    Raises:
        InvariantError: the core's rule has another result.
    """
    if steady.commit != max(s.commit, index):
        raise InvariantError(
            f"committed {steady.commit} without a step, but the core commits {index}"
        )
    s.commit = steady.commit
