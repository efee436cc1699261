"""How long a former leader waits before it gets leadership back as a preferred leader."""

from ledgermq.dledger.ids import NEVER_MS, NodeId

FIRST_WAIT_MS = 60_000
_MAX_WAIT_MS = 16 * FIRST_WAIT_MS
# A return has failed if the member loses leadership again within this time.
_PROBATION_MS = 600_000


class Returns:
    """The changes of leader that one member has seen. The wait doubles with each failed return."""

    def __init__(self) -> None:
        self._leader: NodeId | None = None
        self._since_ms = NEVER_MS
        # By former leader: when it lost leadership, and its wait.
        self._losses: dict[NodeId, tuple[int, int]] = {}
        # The members whose last leadership has ended with their process.
        self._crashed: set[NodeId] = set()

    def on_leader(self, leader: NodeId, now_ms: int) -> None:
        """Record the present leader."""
        former = self._leader
        if leader == former:
            return
        if former is not None:
            wait_ms = 0
            if former in self._losses and now_ms - self._since_ms < _PROBATION_MS:
                wait_ms = min(max(2 * self._losses[former][1], FIRST_WAIT_MS), _MAX_WAIT_MS)
            self._losses[former] = now_ms, wait_ms
        self._leader, self._since_ms = leader, now_ms
        self._crashed.discard(leader)

    def on_died(self, member: NodeId) -> None:
        """Record the end of a process. A planned stop hands over first, and is no failure."""
        if member == self._leader:
            self._crashed.add(member)
        elif member not in self._crashed:
            self._losses.pop(member, None)

    def is_due(self, member: NodeId, now_ms: int) -> bool:
        """Return whether a member has waited long enough."""
        lost_ms, wait_ms = self._losses.get(member, (NEVER_MS, 0))
        return now_ms >= lost_ms + wait_ms
