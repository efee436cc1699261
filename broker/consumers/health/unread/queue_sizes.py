"""Measures parts of consume queues for a survey. It reads units only, and each of them once."""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Final

from ledgermq.base import budget
from ledgermq.broker.queues.consume_queue import ConsumeQueue

_BLOCK_UNITS: Final = 4096
# A queue with the bounds of a block of offsets; or with a log position, and -1.
_Key = tuple[ConsumeQueue, int, int]


class QueueSizes:
    """Keeps the results of the last survey, because few of them change until the next one."""

    def __init__(self) -> None:
        self._known: dict[_Key, tuple[int, int]] = {}
        self._used: dict[_Key, tuple[int, int]] = {}

    def begin_survey(self) -> None:
        """Forget the results that the last survey has not used."""
        self._known, self._used = self._used, {}

    async def measure(self, queue: ConsumeQueue, first: int) -> tuple[int, int]:
        """Return the position of a local message, and the bytes of the records from there on.

        The position is 0 if the message has just been removed.
        """
        pos, total = None, 0
        for offsets in _blocks(first, queue.max_offset):
            block = await self._block(queue, offsets)
            pos, total = block[0] if pos is None else pos, total + block[1]
        return pos or 0, total

    async def offsets_at(self, queue: ConsumeQueue, first: int, marks: Iterable[int]) -> list[int]:
        """Return the offsets of the records that have these bytes; `marks` ascend from `first`."""
        left, found, before = deque(marks), list[int](), 0
        for offsets in _blocks(first, queue.max_offset):
            after = before + (await self._block(queue, offsets))[1]
            if left and left[0] < after:
                units = await queue.read_later(offsets.start, len(offsets))
                ends = list(accumulate(size for _, size, _ in units))
                while left and left[0] < after:
                    found.append(offsets.start + bisect_right(ends, left.popleft() - before))
                await budget.pause()
            before = after
        return found

    async def _block(self, queue: ConsumeQueue, offsets: range) -> tuple[int, int]:
        key = queue, offsets.start, offsets.stop
        if (block := self._known.get(key) or self._used.get(key)) is None:
            block = await queue.measure(offsets)
            await budget.pause()
        self._used[key] = block
        return block

    async def offset_from(self, queue: ConsumeQueue, pos: int) -> int:
        """Return the offset of the first local message from a log position on."""
        key = queue, pos, -1
        found = self._known.get(key) or self._used.get(key)
        self._used[key] = found = found or (await queue.first_offset_from(pos), 0)
        return max(found[0], queue.min_offset)


def _blocks(first: int, end: int) -> Iterator[range]:
    while first < end:
        stop = min(first + _BLOCK_UNITS - first % _BLOCK_UNITS, end)
        yield range(first, stop)
        first = stop
