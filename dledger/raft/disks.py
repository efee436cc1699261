"""What a member reports about its disk, and the number that carries it in a heartbeat reply."""

from typing import NamedTuple, Self

_FULL_CODE, _UNFREED_CODE = 100, 101
MAX_DISK_CODE = _UNFREED_CODE


class DiskReport(NamedTuple):
    """Reports are ordered by how little room they show.

    Attributes:
        is_full: the member accepts no messages.
        is_unfreed: its disk is full, and has not freed the space of its removed files.
        percent: how full the disk is, rounded up; 0 before the first report. That of a full
            follower is not known.
    """

    is_full: bool = False
    is_unfreed: bool = False
    percent: int = 0

    @classmethod
    def of(cls, code: int) -> Self:
        """Decode a `HeartbeatReply.disk_percent`."""
        return cls(code >= _FULL_CODE, code == _UNFREED_CODE, min(code, 100))

    @property
    def code(self) -> int:
        """The value for a `HeartbeatReply`."""
        return _UNFREED_CODE if self.is_unfreed else _FULL_CODE if self.is_full else self.percent
