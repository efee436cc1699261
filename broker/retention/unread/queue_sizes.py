"""Measures parts of consume queues for a survey. It reads units only, and each of them once."""

from typing import Final

from ledgermq.base import budget
from ledgermq.broker.queues.consume_queue import ConsumeQueue

_BLOCK_UNITS: Final = 4096
_Key = tuple[ConsumeQueue, str, int, int]


class QueueSizes:
    """Keeps the results of the last survey, because few of them change until the next one."""

    def __init__(self) -> None:
        self._known: dict[_Key, int] = {}
        self._used: dict[_Key, int] = {}

    def begin_survey(self) -> None:
        """Forget the results that the last survey has not used."""
        self._known, self._used = self._used, {}

    def _cached(self, key: _Key) -> int | None:
        if (found := self._used.get(key, self._known.get(key))) is not None:
            self._used[key] = found
        return found

    async def record_bytes(self, queue: ConsumeQueue, first: int) -> int:
        """Return the bytes of a queue's records from a local offset on."""
        total, end = 0, queue.max_offset
        while first < end:
            stop = min(first + _BLOCK_UNITS - first % _BLOCK_UNITS, end)
            if (size := self._cached(key := (queue, "bytes", first, stop))) is None:
                size = self._used[key] = await queue.record_bytes(range(first, stop))
                await budget.pause()
            total, first = total + size, stop
        return total

    async def position(self, queue: ConsumeQueue, offset: int) -> int:
        """Return the log position of a local message; 0 if it has just been removed."""
        if (pos := self._cached(key := (queue, "position", offset, 0))) is None:
            units = await queue.read_later(offset, 1)
            pos = self._used[key] = units[0].physical_offset if units else 0
        return pos

    async def offset_from(self, queue: ConsumeQueue, pos: int) -> int:
        """Return the offset of the first local message from a log position on."""
        if not pos:
            return queue.min_offset
        if (offset := self._cached(key := (queue, "offset", pos, 0))) is None:
            offset = self._used[key] = await queue.first_offset_from(pos)
        return max(offset, queue.min_offset)
