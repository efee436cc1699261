"""Sends consumers to the new leader after a hand-over, before they have the new route.

Java's clients query the route every 30 s only. Until then they know the old leader as broker id 0,
and the other nodes under their ids as followers. The answer to a pull names the id to pull from
next.
"""

from collections.abc import Callable

from ledgermq.base.clock import mono_ms

# After this time every client has the new route.
_ROUTES_MS = 60_000


class LeaderHint:
    """The broker id that a node of a group suggests to consumers."""

    def __init__(self, node: str, now_ms: Callable[[], int] = mono_ms) -> None:
        """Suggest id 0 until the leader changes; `node` is this node's id in its group."""
        self._node = node
        self._now_ms = now_ms
        self._leader: str | None = None
        self._earlier: str | None = None
        self._until_ms = 0

    def leader_is(self, node: str) -> None:
        """Record the present leader."""
        if node == self._leader:
            return
        if self._leader is not None:
            self._until_ms = self._now_ms() + _ROUTES_MS
        self._earlier, self._leader = self._leader, node

    def next_id(self, *, from_follower: bool) -> int:
        """Return the id for the next pull.

        Args:
            from_follower: the consumer knows this node as a follower.
        """
        if self._leader is None or self._now_ms() >= self._until_ms:
            return 0
        # A consumer that still knows the new leader as a follower must stay: 0 is the old leader.
        stays = self._leader == self._node and from_follower
        moves = self._earlier == self._node
        # As a follower, n1 has the broker id 2.
        return int(self._leader[1:]) + 1 if stays or moves else 0
