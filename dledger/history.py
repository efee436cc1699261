"""A member's recent leaders and dropped entries, for its status. No I/O: callers pass the time."""

from collections import deque
from dataclasses import dataclass

from .ids import NodeId

# How many leaders, drops and terms of the log a status lists.
KEPT = 8
# A paused process reads old frames when it resumes. They all arrive within this time.
_BACKLOG_MS = 300


@dataclass(slots=True)
class KnownLeader:
    """The leader of a term, and the time in which this member has seen it work."""

    node: NodeId
    term: int
    first_ms: int
    last_ms: int


class History:
    """Keeps what the log and the Raft state do not show afterwards.

    Attributes:
        leaders: oldest first.
        drops: the time and the number of entries of each cut of the log, oldest first.
        dropped_entries: the sum of all cuts since the start.
    """

    def __init__(self, silence_ms: int) -> None:
        """After `silence_ms` without a sign of the leader, the next signs may be old ones."""
        self.leaders: deque[KnownLeader] = deque(maxlen=KEPT)
        self.drops: deque[tuple[int, int]] = deque(maxlen=KEPT)
        self.dropped_entries = 0
        self._silence_ms = silence_ms
        self._sign_ms = self._trusted_from_ms = 0

    def add_leader(self, node: NodeId, term: int, now_ms: int) -> None:
        """Record the leader of a term, unless it is known."""
        if not self.leaders or self.leaders[-1].term != term:
            self.leaders.append(KnownLeader(node, term, now_ms, now_ms))
            self._sign_ms = self._trusted_from_ms = now_ms

    def serve(self, now_ms: int) -> None:
        """Record that this member, the newest leader, has begun to take messages."""
        self.leaders[-1].first_ms = self.leaders[-1].last_ms = now_ms

    def confirm(self, at_ms: int) -> None:
        """Record a sign that the newest leader has worked at this time."""
        if at_ms - self._sign_ms > self._silence_ms:
            self._trusted_from_ms = at_ms + _BACKLOG_MS
        self._sign_ms = max(self._sign_ms, at_ms)
        if self.leaders and at_ms >= self._trusted_from_ms:
            self.leaders[-1].last_ms = max(self.leaders[-1].last_ms, at_ms)

    def add_drop(self, count: int, now_ms: int) -> None:
        """Record that a leader has replaced this many uncommitted entries."""
        self.drops.append((now_ms, count))
        self.dropped_entries += count
