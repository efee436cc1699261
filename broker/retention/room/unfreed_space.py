"""The space of removed log files that a disk has not freed. No I/O.

Most file systems free a file's space at once, which is measured directly before and after that
call, so the writes of other programs hardly count. btrfs frees it with its next commit, by default
within 30 s. A snapshot keeps it until the snapshot is deleted.
"""

import math
from typing import Final

# A removal that has freed nothing after this time is futile.
FREED_WITHIN_MS: Final = 45_000
# When the free space begins to rise, the rest of the removed bytes is awaited for so long.
_RETURN_MS: Final = 1000
# A removal has worked if it frees these shares of its bytes, at once or later; a file system that
# compresses frees only a part. The second share is greater, because other programs free space too.
_SHARE_AT_ONCE, _SHARE_LATER = 1 / 64, 1 / 8


class UnfreedSpace:
    """Follows the removals of one node while its disk needs room.

    Attributes:
        size: the bytes that are removed, and not freed.
        is_futile: further removals would free nothing either.
    """

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Forget all removals."""
        self.size, self.is_futile = 0, False
        self._since_ms = self._returned_ms = self._lowest_free = math.inf

    def removed(self, size: int, freed: int, now_ms: int) -> None:
        """Record the removal of a file, and the bytes that it has freed at once."""
        if freed >= size * _SHARE_AT_ONCE:
            self.clear()
        else:
            self.size += size
            self._since_ms = min(self._since_ms, now_ms)

    def measured(self, free: int, now_ms: int) -> None:
        """Record the free bytes of the disk."""
        if not self.size:
            return
        self._lowest_free = min(self._lowest_free, free)
        if free - self._lowest_free >= self.size * _SHARE_LATER:
            self._returned_ms = min(self._returned_ms, now_ms + _RETURN_MS)
        self.is_futile = now_ms - self._since_ms >= FREED_WITHIN_MS
        if now_ms >= self._returned_ms:
            self.clear()
