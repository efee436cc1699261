"""The leader's state for one follower."""

from collections import deque
from enum import Enum
from typing import NamedTuple

from ledgermq.dledger.ids import NEVER_MS, NONE, Standing

from .disks import DiskReport


class Phase(Enum):
    """What the leader sends to a follower."""

    # One empty push at a time, to find the last entry that both logs have.
    PROBE = 1
    # Pushes with entries, as many as the window allows.
    REPLICATE = 2
    # A snapshot, because the follower needs entries that the leader has removed.
    SNAPSHOT = 3


class FollowerView(NamedTuple):
    """What a leader's owner sees of a follower; see `Progress`.

    Attributes:
        is_expected: it is connected, or has got a snapshot in this term. A follower that restores
            a large one may lose its connection.
    """

    match: int
    unapplied: int | None
    heard_ms: int
    is_expected: bool


class Progress:
    """One follower in one session, which lasts as long as the data connection.

    Invariant: match < next; in_flight_bytes is the sum over `in_flight`.
    """

    __slots__ = (
        "_awaited",
        "_match_before",
        "acked_seq_sent_ms",
        "admit_sent",
        "barrier",
        "complete_ms",
        "counts_from",
        "declined_ms",
        "disk",
        "fetch_token",
        "heard_ms",
        "in_flight",
        "in_flight_bytes",
        "linked",
        "match",
        "next",
        "phase",
        "probe_sent_ms",
        "session",
        "snapshot_base",
        "standing",
        "unapplied",
    )

    def __init__(self, next_index: int, now_ms: int, standing: Standing | None = None) -> None:
        self.linked = False
        # From its vote or its last reply; None: not known. Only a reply to a push of this session
        # can change it to MEMBER: a heartbeat reply may be from before the follower's restart.
        self.standing = standing
        # Index of the entry that must be committed and in its log before it is admitted. None: in
        # this session it has not reported that it is not a MEMBER.
        self.barrier: int | None = None
        self.admit_sent = False
        # When it last failed to take over leadership.
        self.declined_ms = NEVER_MS
        self.phase = Phase.PROBE
        # SNAPSHOT: the lowest base that the snapshot can have.
        self.snapshot_base = NONE
        # PROBE and SNAPSHOT: when the last probe or the snapshot was sent; None: not yet.
        self.probe_sent_ms: int | None = None
        self.session = 0
        # How full its disk is, as reported in this session.
        self.disk = DiskReport()
        # How many committed entries it has not applied, as reported in this session, if at all.
        self.unapplied: int | None = None
        # Highest index up to which its log is known to be equal to this one, and on its disk.
        self.match = NONE
        # Acks below this index may end inside an append, so they commit no entry of it.
        self.counts_from = NONE
        # Next index to send.
        self.next = next_index
        # Token of the running fetch; 0: none.
        self.fetch_token = 0
        self.in_flight: deque[tuple[int, int]] = deque()
        self.in_flight_bytes = 0
        # When its last message of the current term arrived.
        self.heard_ms = now_ms
        # When the newest heartbeat to which it replied was sent; earlier if its timeout is shorter.
        self.acked_seq_sent_ms = NEVER_MS
        # `match` at the last heartbeat.
        self._match_before = NONE
        # It has all entries that were committed at this time.
        self.complete_ms = now_ms
        # The commit index that advances `complete_ms` next, and its time.
        self._awaited = NONE, now_ms

    @property
    def is_admitted(self) -> bool:
        """Whether the follower is connected and counts as a member."""
        return self.linked and self.standing is Standing.MEMBER

    def is_filled(self, commit: int) -> bool:
        """Return whether it waits for its admission, and holds its committed barrier."""
        if self.barrier is None or self.standing is Standing.MEMBER or not self.linked:
            return False
        return min(self.match, commit) >= self.barrier

    def reset(self, session: int, next_index: int) -> None:
        """Start a new session: the state of the follower's log is unknown."""
        self.session = session
        self.match = NONE
        self.next = next_index
        self.barrier = None
        self.disk = DiskReport()
        self.unapplied = None
        self.start_probing()

    def start_probing(self) -> None:
        """Drop the pushes in flight and search for the match again."""
        self.phase = Phase.PROBE
        self.probe_sent_ms = None
        self.fetch_token = 0
        self.in_flight.clear()
        self.in_flight_bytes = 0

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Record a push up to `last_index`."""
        self.in_flight.append((last_index, size_bytes))
        self.in_flight_bytes += size_bytes
        self.next = last_index + 1

    def acked(self, match: int) -> None:
        """Record an acknowledgement up to `match`; an older one changes nothing."""
        self.match = max(self.match, match)
        self.next = max(self.next, self.match + 1)
        while self.in_flight and self.in_flight[0][0] <= self.match:
            self.in_flight_bytes -= self.in_flight.popleft()[1]

    def track_commit(self, commit: int, now_ms: int) -> None:
        """Update `complete_ms`; call it at each heartbeat."""
        index, committed_ms = self._awaited
        if self.match >= index:
            self.complete_ms = now_ms if self.match >= commit else committed_ms
            self._awaited = commit, now_ms

    def is_stuck(self) -> bool:
        """Return whether an ack is due and `match` has not changed since the last call."""
        before, self._match_before = self._match_before, self.match
        return self.match < self.next - 1 and self.match == before
