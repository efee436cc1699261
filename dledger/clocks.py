"""The time of a group: a single member with a wrong clock does not affect it.

Members send their clocks in the payload of their votes and heartbeat replies. Members of versions
that do not know this ignore the payload.
"""

import logging
from datetime import timedelta

from ledgermq.base.errors import FrameError

from .host import Host
from .ids import NodeId
from .raft.quorum import quorum_value

log = logging.getLogger(__name__)

# Replies may be seconds late. A delayed message may be early or late by this much while the
# leader's clock is wrong.
_TOLERATED_MS = 60_000
# Older reports are ignored: that clock may have been set since.
_FRESH_MS = 2000
CLOCK_BYTES = 8
# The end of the year 9999. No system has a later clock.
_MAX_WALL_MS = 253_402_300_800_000


class Clocks:
    """The clocks of all members, as reported to this one.

    Attributes:
        quorum: the number of voters in a majority.
    """

    def __init__(self, host: Host, self_id: NodeId, quorum: int) -> None:
        self._host = host
        self._self_id = self_id
        self.quorum = quorum
        # Each member's wall clock minus this machine's monotonic clock, and when it was reported.
        self._reported: dict[NodeId, tuple[int, int]] = {}
        self._agreed_ms: int | None = None
        # Members whose difference was logged.
        self._apart: set[NodeId] = set()

    def encode(self) -> bytes:
        """Return this node's clock as the payload of a reply."""
        return max(self._host.wall_ms(), 0).to_bytes(CLOCK_BYTES)

    def record(self, peer: NodeId, payload: bytes, *, votes: bool = True) -> None:
        """Record the clock in a peer's reply, if it has one; without a vote, only compare it.

        Raises:
            FrameError: the payload cannot be a clock.
        """
        if len(payload) != CLOCK_BYTES:
            return
        if (wall_ms := int.from_bytes(payload)) > _MAX_WALL_MS:
            raise FrameError(f"{peer} reports a clock of {wall_ms} ms, after the year 9999")
        mono_ms = self._host.mono_ms()
        own_ms, its_ms = self._host.wall_ms() - mono_ms, wall_ms - mono_ms
        self._compare(peer, its_ms - own_ms)
        if not votes:
            return
        self._reported |= {self._self_id: (own_ms, mono_ms), peer: (its_ms, mono_ms)}
        fresh = [
            ms for ms, reported_ms in self._reported.values() if mono_ms - reported_ms <= _FRESH_MS
        ]
        if len(fresh) >= self.quorum:
            self._agreed_ms = quorum_value(fresh, self.quorum)

    def _compare(self, peer: NodeId, ahead_ms: int) -> None:
        if abs(ahead_ms) <= _TOLERATED_MS:
            self._apart.discard(peer)
        elif peer not in self._apart:
            self._apart.add(peer)
            log.warning(
                "the clock of %s is %s %s that of this node, %s: correct the wrong one. Until then"
                " the group uses the time that a majority has reached",
                peer,
                timedelta(seconds=abs(ahead_ms) // 1000),
                "ahead of" if ahead_ms > 0 else "behind",
                self._self_id,
            )

    def wall_ms(self) -> int:
        """Return milliseconds since 1970, from this node's clock unless a majority disagrees.

        Without the clocks of a majority, this node's clock is used.
        """
        own_ms = self._host.wall_ms()
        if self._agreed_ms is None:
            return own_ms
        agreed_ms = self._host.mono_ms() + self._agreed_ms
        return own_ms if abs(own_ms - agreed_ms) <= _TOLERATED_MS else agreed_ms
