"""A table that keeps only its newest entries."""

from collections import OrderedDict


class LastEntries[K, V](OrderedDict[K, V]):
    """Has at most `limit` entries, if all are added with `put`."""

    def __init__(self, limit: int) -> None:
        super().__init__()
        self._limit = limit

    def put(self, key: K, value: V) -> None:
        """Add or replace an entry, and drop the oldest one above the limit."""
        self[key] = value
        self.move_to_end(key)
        if len(self) > self._limit:
            self.popitem(last=False)
