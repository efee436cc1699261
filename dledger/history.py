"""A member's recent leaders, commits and dropped entries. No I/O: callers pass the time."""

from collections import deque
from dataclasses import dataclass

from .ids import NEVER_MS, NodeId

# How many leaders, periods, drops and terms of the log a status lists.
KEPT = 8


@dataclass(slots=True)
class KnownLeader:
    """The leader of a term, and since when this member knows it."""

    node: NodeId
    term: int
    first_ms: int


@dataclass(slots=True)
class Period:
    """A time in which the group has committed entries without a pause, or had none to commit.

    The round trip of slow links is no pause.

    Attributes:
        number: counts the periods of this process.
        index: the commit index at its end.
        commit_ms: the time of the last commit; None if there was none.
    """

    number: int
    leader: NodeId
    term: int
    first_ms: int
    last_ms: int
    index: int
    commit_ms: int | None = None


class History:
    """Keeps what the log and the Raft state do not show afterwards.

    Attributes:
        leaders: oldest first.
        periods: oldest first.
        drops: the time and the number of entries of each cut of the log, oldest first.
        dropped_entries: the sum of all cuts since the start.
    """

    def __init__(self, self_id: NodeId, election_ms: int) -> None:
        self.leaders: deque[KnownLeader] = deque(maxlen=KEPT)
        self.periods: deque[Period] = deque(maxlen=KEPT)
        self.drops: deque[tuple[int, int]] = deque(maxlen=KEPT)
        self.dropped_entries = 0
        self._self_id = self_id
        self._election_ms = self._pause_ms = election_ms
        self._open: Period | None = None
        self._idle_ms = self._doubtful_ms = NEVER_MS

    def add_leader(self, node: NodeId, term: int, now_ms: int) -> None:
        """Record the leader of a term, unless it is known."""
        if not self.leaders or self.leaders[-1].term != term:
            self.leaders.append(KnownLeader(node, term, now_ms))
            self._open, self._doubtful_ms = None, NEVER_MS
            # Frames that have waited for a paused follower must not continue its period.
            self._pause_ms = self._election_ms // (1 if node == self._self_id else 2)

    def serve(self, now_ms: int) -> None:
        """Record that this member, the newest leader, has begun to take messages."""
        self.leaders[-1].first_ms = now_ms

    @property
    def has_period(self) -> bool:
        """Whether the newest leader's term has a period."""
        return self._open is not None

    def extend(self, index: int, now_ms: int, *, is_commit: bool) -> bool:
        """Continue the newest period until now; return False if it has ended."""
        period = self._open
        if period is None or now_ms - period.last_ms > self._pause_ms:
            return False
        period.last_ms, period.index = now_ms, index
        if is_commit:
            period.commit_ms = now_ms
        else:
            self._idle_ms = now_ms
        return True

    def await_commit(self, confirmed_ms: int, now_ms: int) -> None:
        """Continue the newest period while an entry waits, for at most one round trip.

        Args:
            confirmed_ms: when the leader sent the newest heartbeat that a majority has answered.
            now_ms: the present time.
        """
        period = self._open
        if period is None or now_ms - period.last_ms > self._pause_ms:
            return
        if confirmed_ms <= max(period.commit_ms or NEVER_MS, self._idle_ms):
            period.last_ms = now_ms

    def add_doubtful_commit(self, now_ms: int) -> None:
        """Record a commit that only counts if a period begins soon, and then starts that period."""
        if not self._has_doubtful_commit(now_ms):
            self._doubtful_ms = now_ms

    def _has_doubtful_commit(self, now_ms: int) -> bool:
        return now_ms - self._doubtful_ms <= 2 * self._election_ms

    def begin(self, index: int, now_ms: int, *, is_commit: bool) -> None:
        """Start a period of the newest leader."""
        number, leader = self.periods[-1].number + 1 if self.periods else 0, self.leaders[-1]
        self._open = period = Period(number, leader.node, leader.term, now_ms, now_ms, index)
        if self._has_doubtful_commit(now_ms):
            period.first_ms = period.commit_ms = self._doubtful_ms
        self._doubtful_ms = NEVER_MS
        self.periods.append(period)
        self.extend(index, now_ms, is_commit=is_commit)

    def add_drop(self, count: int, now_ms: int) -> None:
        """Record that a leader has replaced this many uncommitted entries."""
        self.drops.append((now_ms, count))
        self.dropped_entries += count
