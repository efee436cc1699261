"""A cache of the newest encoded entries, so that pushes and dispatch need not read the files."""

from bisect import bisect_left, bisect_right

from .entry_batch import EntryBatch

_MAX_BYTES = 4 << 20


class TailCache:
    """Consecutive batches of encoded entries. Beyond 4 MiB, the oldest batches are removed.

    Invariant: batches are contiguous in index; the last one ends at the log's end.
    """

    def __init__(self, max_bytes: int = _MAX_BYTES) -> None:
        self._max_bytes = max_bytes
        self.clear()

    def clear(self) -> None:
        """Remove all batches."""
        self._batches: list[bytes] = []
        # For binary search: the first index of each batch, and the bytes that were added before it.
        # Both have one more item, for the next batch.
        self._firsts = [0]
        self._starts = [0]
        self._parsed: EntryBatch | None = None

    def add(self, first: int, last: int, data: bytes) -> None:
        """Add the batch first..last."""
        starts = self._starts
        end = starts[-1] + len(data)
        self._batches.append(data)
        self._firsts[-1] = first
        self._firsts.append(last + 1)
        starts.append(end)
        if end - starts[0] > self._max_bytes:
            # A sixteenth at once, because each removal moves all other items.
            count = bisect_left(starts, end - self._max_bytes * 15 // 16, hi=len(starts) - 2)
            del self._batches[:count], self._firsts[:count], starts[:count]
            self._parsed = None

    def truncate(self, index: int) -> None:
        """Remove entry `index` and all behind it."""
        while self._batches and self._firsts[-1] > index:
            data = self._batches.pop()
            del self._firsts[-1], self._starts[-1]
            first = self._firsts[-1]
            if first < index:
                size = EntryBatch(data).end_of(index - first)
                self._batches.append(data[:size])
                self._firsts.append(index)
                self._starts.append(self._starts[-1] + size)

    @property
    def first(self) -> int:
        """Index of the oldest entry; 0 for none."""
        return self._firsts[0] if self._batches else 0

    @property
    def newest(self) -> bytes:
        """The batch that was added last."""
        return self._batches[-1]

    def get(self, first: int, last: int, max_bytes: int) -> tuple[bytes, int] | None:
        """Return (entries, last index) from `first` on: at least one, up to `last` and `max_bytes`.

        None if the cache does not hold `first`, or `last` is before it.
        """
        batches, firsts = self._batches, self._firsts
        is_newest = batches and first == firsts[-2] and last + 1 == firsts[-1]
        if is_newest and len(batches[-1]) <= max_bytes:
            return batches[-1], last  # nearly always
        found = self.get_parts(first, last, max_bytes)
        return found and (b"".join(found[0]), found[1])

    def get_parts(self, first: int, last: int, max_bytes: int) -> tuple[list[bytes], int] | None:
        """Return what `get` returns, without joining the batches."""
        batches, firsts, starts = self._batches, self._firsts, self._starts
        if not firsts[0] <= first < firsts[-1] or last < first:
            return None
        begin = bisect_right(firsts, first) - 1
        skipped = first - firsts[begin]
        start = self._parse(batches[begin]).end_of(skipped) if skipped else 0
        limit = starts[begin] + start + max_bytes
        # The batches before `end` fit as a whole; a part of that one may follow.
        end = min(bisect_right(firsts, last + 1), bisect_right(starts, limit)) - 1
        parts, reached = batches[begin:end], firsts[end] - 1
        if end < len(batches) and reached < last:
            batch = self._parse(batches[end])
            wanted = range(1, min(last - reached, len(batch)) + 1)
            count = bisect_right(wanted, limit - starts[end], key=batch.end_of)
            count = max(count, first - reached)
            if count:
                parts.append(batch.data[: batch.end_of(count)])
                reached += count
        parts[0] = parts[0][start:]
        return parts, reached

    def _parse(self, data: bytes) -> EntryBatch:
        """Keep the last result, because a large batch is read in many parts."""
        if (batch := self._parsed) is None or batch.data is not data:
            batch = self._parsed = EntryBatch(data)
        return batch
