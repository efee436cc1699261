"""How far the programs without a consumer group have fetched their queues.

Tools and dashboards pull under the same name as a `Reader`. So a position counts only while it
keeps advancing, which a look at some messages does not.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from ledgermq.base.clock import mono_ms

# A reader runs after so many pulls that have each advanced, with at most this pause between two.
_ADVANCES, _PAUSE_MS = 8, 10_000
_MAX_QUEUES: Final = 100_000


class _Position(NamedTuple):
    offset: int = -1
    advances: int = 0
    pulled_ms: int = 0


class Readers:
    """The highest position of any reader in each queue."""

    def __init__(self, now_ms: Callable[[], int] = mono_ms) -> None:
        self._now_ms = now_ms
        self._queues: dict[tuple[str, int], _Position] = {}

    def pulled(self, topic: str, offsets: Mapping[int, int]) -> None:
        """Record where the next pulls of a topic begin, by queue id."""
        now_ms = self._now_ms()
        for queue_id, offset in offsets.items():
            last = self._queues.pop((topic, queue_id), None)
            if last is None or now_ms - last.pulled_ms > _PAUSE_MS:
                last = _Position(offset, 0, now_ms)
            elif offset >= last.offset:
                last = _Position(offset, last.advances + (offset > last.offset), now_ms)
            self._queues[topic, queue_id] = last
        while len(self._queues) > _MAX_QUEUES:
            del self._queues[next(iter(self._queues))]

    def running(self) -> Iterator[tuple[str, Mapping[int, int]]]:
        """Yield each topic with the position of a running reader in one of its queues."""
        now_ms = self._now_ms()
        for (topic, queue_id), last in list(self._queues.items()):
            if now_ms - last.pulled_ms > _PAUSE_MS:
                del self._queues[topic, queue_id]
            elif last.advances >= _ADVANCES:
                yield topic, {queue_id: last.offset}
