"""The disk space that waiting messages reserve, so that a full disk can drain. No I/O.

Waiting messages are those that outlast their log file: delayed and half messages, and those that
`keep.unread.for` keeps. Reserved room refuses sends, and never causes the removal of a file.

- They may take only a part of the log. So a forced removal always finds other records to drop, and
  the notes of their pops and acks fit where the messages were.
- Other appends leave room to copy them out of the oldest file.
- If young files must stay, nothing is freed during a drain. All of it must then fit beside them.
"""

from enum import Enum
from typing import Final, NamedTuple

from .disk_limits import DiskLimits

# What a message adds to the log when it is popped and acknowledged alone.
NOTE_BYTES: Final = 1024
# The share of the longest log that waiting messages may take. A larger one means more copying.
LOG_SHARE: Final = 7 / 8
# A copy of a log file needs more than its size, for indexes and for the notes of the moves.
_COPY_FACTOR: Final = 9 / 8


class Append(Enum):
    """What a broker appends; a filling disk refuses the first kind first.

    Consumers send too, such as a Celery worker its results. So a backlog that has reached its limit
    must not refuse their messages.
    """

    WAITING = "a send that adds a waiting message"
    SEND = "any other send"
    COPY = "a delivery or a retry"


class Waiting(NamedTuple):
    """Waiting messages; all values but `number` are bytes.

    Attributes:
        size: what they take in the log.
        growth: by how much their copies are longer.
        deliveries: the copies that bring them to their topics.
    """

    number: int = 0
    size: int = 0
    growth: int = 0
    deliveries: int = 0

    def _copy_room(self, file_bytes: int) -> int:
        return int(_COPY_FACTOR * min(self.size, file_bytes)) + self.growth

    def delivery_limit(self, limits: DiskLimits, file_bytes: int) -> int:
        """Return the free bytes below which deliveries and retries wait, unless they free a file.

        They leave room for the copies of three nodes on one disk, and for the notes of pops.
        """
        room = max(3 * self._copy_room(file_bytes), (limits.full - limits.copies) // 4)
        return min(limits.copies + room, self.send_limit(limits, file_bytes))

    def send_limit(self, limits: DiskLimits, file_bytes: int) -> int:
        """Return the free bytes below which all sends are refused."""
        needed = limits.copies + self._copy_room(file_bytes)
        # No file is removed above `forced`, so a higher limit would refuse appends for days.
        return max(limits.full, min(needed, limits.forced))

    def room_in_log(self, limits: DiskLimits, file_bytes: int, log_and_free: int) -> int:
        """Return the bytes left for further ones, if files of any age may be removed."""
        longest = log_and_free - limits.forced
        # The second value applies where other programs take most of the disk.
        allowed = max(
            min(longest - file_bytes, int(longest * LOG_SHARE)), (log_and_free - limits.copies) // 2
        )
        return allowed - max(self.size + self.growth, self.number * NOTE_BYTES)

    def room_beside_log(self, limits: DiskLimits, free: int) -> int:
        """Return the bytes left for sends, if young files must stay."""
        return free - limits.full - self.number * NOTE_BYTES - self.deliveries

    def lent_room(self, limits: DiskLimits) -> int:
        """Return how far other sends may exceed `room_beside_log`: notes fit into a full disk."""
        return min(self.number * NOTE_BYTES, limits.full - limits.copies) // 2

    def is_futile(self, file_bytes: int, log_bytes: int) -> bool:
        """Return whether copying all waiting messages forward is not worth its cost.

        That is so if the copies would add more to the log than they free, or free almost nothing.
        """
        return log_bytes - self.size < max(self.growth, file_bytes * (1 - LOG_SHARE))
