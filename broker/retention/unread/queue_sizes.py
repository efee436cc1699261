"""Measures parts of consume queues for a survey. It reads units only, and each of them once."""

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
        pos, total, end = None, 0, queue.max_offset
        while first < end:
            stop = min(first + _BLOCK_UNITS - first % _BLOCK_UNITS, end)
            key = queue, first, stop
            if (block := self._known.get(key) or self._used.get(key)) is None:
                block = await queue.measure(range(first, stop))
                await budget.pause()
            self._used[key] = block
            pos, total, first = block[0] if pos is None else pos, total + block[1], stop
        return pos or 0, total

    async def offset_from(self, queue: ConsumeQueue, pos: int) -> int:
        """Return the offset of the first local message from a log position on."""
        key = queue, pos, -1
        found = self._known.get(key) or self._used.get(key)
        self._used[key] = found = found or (await queue.first_offset_from(pos), 0)
        return max(found[0], queue.min_offset)
