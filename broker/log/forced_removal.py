"""How many bytes of young log files must be removed for the disks. No I/O.

A removal reaches the disks later than its decision, and the followers' reports later still. Until a
measurement reflects the last removal, it counts only as far as the log has grown since.
"""

from typing import Final, NamedTuple

# After the leader has removed the files, other nodes on its disk get so long to remove theirs.
_SETTLE_MS: Final = 1000
# A measurement that has not fallen counts again after these times. A file system may free space in
# the background, and a follower may measure its disk only every 10 s.
_OWN_AGAIN_MS, _REPORTS_AGAIN_MS = 10_000, 30_000


class Excess(NamedTuple):
    """The bytes that disks must free, when the log ended at `end_pos`.

    Attributes:
        own: of the leader's or the master's disk.
        reported: of the fullest follower's disk that a majority needs.
    """

    own: int
    reported: int
    end_pos: int


class ForcedRemoval:
    """Corrects measurements by the last removal."""

    def __init__(self) -> None:
        self._last: Excess | None = None
        # The bytes that the last removal has left to remove; negative if it has made room.
        self._left = 0
        # When it was last seen unfinished, on the steady clock.
        self._pending_ms = 0

    def needed_bytes(self, now: Excess, now_ms: int, *, is_pending: bool) -> int:
        """Return the bytes to remove; `is_pending`: this node has not finished a removal."""
        if is_pending:
            self._pending_ms = now_ms
        if (last := self._last) is None:
            return max(now.own, now.reported)
        waited_ms = now_ms - self._pending_ms
        expected = max(self._left + now.end_pos - last.end_pos, 0)

        def corrected(measured: int, before: int, again_ms: int) -> int:
            is_current = waited_ms >= (_SETTLE_MS if measured < before else again_ms)
            return measured if is_current else min(measured, expected)

        return max(
            corrected(now.own, last.own, _OWN_AGAIN_MS),
            corrected(now.reported, last.reported, _REPORTS_AGAIN_MS),
        )

    def removed(self, before: Excess, left_bytes: int, now_ms: int) -> None:
        """Record a decision; `left_bytes` is the needed bytes minus the removed ones."""
        self._last, self._left, self._pending_ms = before, left_bytes, now_ms
