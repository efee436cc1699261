"""Steady replication: a leader sends new entries, and followers append and acknowledge them.

While nothing else happens, the shell may do this by itself, without a step for each message. The
core begins such a run, and adds its result to the state before the next step, or before the state
is read. The run counts a majority itself; the core checks its result with its own rule.
"""

from collections import deque
from typing import NamedTuple, Protocol, cast

from ledgermq.dledger.errors import InvariantError
from ledgermq.dledger.ids import NONE, NodeId, Standing

from .effects import Role
from .progress import Phase
from .replication import held_by_quorum
from .state import RaftState


class FollowerProgress(NamedTuple):
    """A follower at the begin of a leader's run.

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


class SteadyState(NamedTuple):
    """What a leader's run begins with."""

    term: int
    last_index: int
    durable: int
    commit: int
    quorum: int
    max_push_bytes: int
    max_in_flight_bytes: int
    followers: list[FollowerProgress]


class FollowerRun(NamedTuple):
    """What a follower's run begins with."""

    leader: NodeId
    term: int
    session: int
    last_index: int
    durable: int
    commit: int
    leader_commit: int


class Run(Protocol):
    """A run of either kind: the state that it has changed."""

    @property
    def last_index(self) -> int:
        """Last entry of the log."""

    @property
    def durable(self) -> int:
        """Last entry on this member's disk."""

    @property
    def commit(self) -> int:
        """Last entry that is committed."""


class Leading(Run, Protocol):
    """A leader's run."""

    def followers(self) -> list[tuple[NodeId, int, int, int]]:
        """Return peer, match, time of the last acknowledgement, and bytes in flight.

        Only of followers that get pushes.
        """


class Following(Run, Protocol):
    """A follower's run."""

    @property
    def leader_commit(self) -> int:
        """Highest commit index that the leader has sent."""

    @property
    def heard_ms(self) -> int:
        """Time of the last push; 0: there was none."""


def leader_run(s: RaftState) -> SteadyState | None:
    """Return the begin of a leader's run; None: something else must be done first."""
    is_settled = s.commit >= s.term_first_index and s.log.last_term == s.term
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
        ):
            return None
        counts = is_member and peer in s.config.voters
        session = p.session if p.linked else None
        followers.append(FollowerProgress(peer, session, p.match, p.in_flight_bytes, counts))
    if sum(f.counts for f in followers) + 1 < s.config.quorum or held_by_quorum(s) > s.commit:
        return None
    return SteadyState(
        s.term,
        s.log.last_index,
        s.durable,
        s.commit,
        s.config.quorum,
        s.config.max_batch_bytes,
        s.config.max_in_flight_bytes,
        followers,
    )


def follower_run(s: RaftState) -> FollowerRun | None:
    """Return the begin of a follower's run; None: something else must be done first."""
    log = s.log
    is_open = s.push_session > max(s.failed_session, NONE) and s.standing is Standing.MEMBER
    is_equal = s.verified == log.last_index and log.last_term == s.term
    if s.role is not Role.FOLLOWER or s.leader is None or not is_open or not is_equal:
        return None
    if min(s.leader_commit, s.verified) > s.commit:
        return None
    return FollowerRun(
        s.leader, s.term, s.push_session, log.last_index, s.durable, s.commit, s.leader_commit
    )


def end(s: RaftState, run: Run) -> None:
    """Add a run to the state; the role is still that of its begin."""
    if s.role is Role.LEADER:
        _end_leading(s, cast(Leading, run))
    else:
        _end_following(s, cast(Following, run))


def _end_leading(s: RaftState, run: Leading) -> None:
    if run.last_index > s.log.last_index:
        s.log.append(s.term, run.last_index - s.log.last_index)
        s.noop_requested = False
    s.durable = run.durable
    for peer, match, heard_ms, in_flight_bytes in run.followers():
        p = s.progress[peer]
        p.heard_ms = max(p.heard_ms, heard_ms)
        p.match, p.next = match, run.last_index + 1
        p.in_flight = deque([(run.last_index, in_flight_bytes)] if in_flight_bytes else ())
        p.in_flight_bytes = in_flight_bytes
    _commit(s, run, held_by_quorum(s))


def _end_following(s: RaftState, run: Following) -> None:
    if run.last_index > s.log.last_index:
        s.log.append(s.term, run.last_index - s.log.last_index)
        s.verified = run.last_index
        s.leader_heard_ms = max(s.leader_heard_ms, run.heard_ms)
        s.hinted_until_ms = min(s.hinted_until_ms, run.heard_ms)
        s.deadline_ms = run.heard_ms + s.timeout_ms
    s.durable = run.durable
    s.leader_commit = run.leader_commit
    _commit(s, run, min(s.leader_commit, s.verified))


def _commit(s: RaftState, run: Run, index: int) -> None:
    """Take over the commit index of a run.

    Raises:
        InvariantError: the core's rule has another result.
    """
    if run.commit != max(s.commit, index):
        raise InvariantError(f"committed {run.commit} in a run, where the core commits {index}")
    s.commit = run.commit
