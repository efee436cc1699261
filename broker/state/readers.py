"""How far the programs without a consumer group have fetched their queues.

Tools and dashboards pull under the same name as a `Reader`. So a position counts only while it
keeps advancing, or while its reader stays at the queue's end. A look at some messages does neither.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from ledgermq.base.clock import mono_ms

# A reader runs after so many pulls that have each advanced, with at most this pause between two.
_ADVANCES, _PAUSE_MS = 8, 10_000
# It stays at a queue's end once it has asked there for so long, with at most this pause.
_STAY_MS, _STAY_PAUSE_MS = 10_000, 180_000
_MAX_QUEUES: Final = 100_000


class _Position(NamedTuple):
    offset: int = -1
    advances: int = 0
    pulled_ms: int = 0


class _End(NamedTuple):
    offset: int
    first_ms: int
    last_ms: int
    has_moved: bool = False


class Staying(NamedTuple):
    """The readers at the end of a topic.

    Attributes:
        offsets: the positions of those that stay, by queue id.
        follows: one of them has got new messages there.
    """

    offsets: dict[int, int]
    follows: bool = False


class Readers:
    """The highest position of any reader in each queue."""

    def __init__(self, now_ms: Callable[[], int] = mono_ms) -> None:
        self._now_ms = now_ms
        self._queues: dict[tuple[str, int], _Position] = {}
        # By `Connection.lost`, and by topic and queue id. A process's clients share a connection.
        self._ends = WeakKeyDictionary[asyncio.Event, dict[tuple[str, int], _End]]()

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

    def asked(self, lost: asyncio.Event, queue: tuple[str, int], offset: int, end: int) -> None:
        """Record the arrival of a pull; `lost` is that of its connection."""
        now_ms, ends = self._now_ms(), self._ends.setdefault(lost, {})
        last = ends.get(queue)
        if last and (offset < last.offset or now_ms - last.last_ms > _STAY_PAUSE_MS):
            del ends[queue]  # another look begins
        if offset == end:
            last = ends.get(queue) or _End(offset, now_ms, now_ms)
            ends[queue] = _End(
                offset, last.first_ms, now_ms, last.has_moved or offset > last.offset
            )

    def forget(self, topic: str) -> None:
        """Forget the ends of a deleted topic; a new one of its name begins at offset 0."""
        for ends in self._ends.values():
            for key in [key for key in ends if key[0] == topic]:
                del ends[key]

    def at_ends(self) -> dict[str, Staying]:
        """Return the topics at whose end a connected reader has asked lately."""
        found, now_ms = dict[str, Staying](), self._now_ms()
        for ends in [ends for lost, ends in self._ends.items() if not lost.is_set()]:
            for (topic, queue_id), end in ends.items():
                if now_ms - end.last_ms <= _STAY_PAUSE_MS:
                    offsets, follows = found.setdefault(topic, Staying({}))
                    if end.last_ms - end.first_ms >= _STAY_MS:
                        offsets[queue_id] = max(end.offset, offsets.get(queue_id, 0))
                        found[topic] = Staying(offsets, follows or end.has_moved)
        return found

    def advancing(self) -> Iterator[tuple[str, Mapping[int, int]]]:
        """Yield each topic with the position of an advancing reader in one of its queues."""
        now_ms = self._now_ms()
        for (topic, queue_id), last in list(self._queues.items()):
            if now_ms - last.pulled_ms > _PAUSE_MS:
                del self._queues[topic, queue_id]
            elif last.advances >= _ADVANCES:
                yield topic, {queue_id: last.offset}
