"""The recalls of timer messages.

A recall is stored as a message of `RECALL_TOPIC`. A recalled message is dropped when it is the
first of its queue. That takes at most half of the retention time, so the log still has its recall.

A sender may send the recalled message again, with another due time and the same unique key.
So a recall applies only to the second in which its message is due, as in RocketMQ.

A step of the clock can postpone a message beyond that second. The next leader knows nothing of the
step, so the latest due time of such messages is stored as an offset. No recall expires before it.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from typing import Final

from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.state.hidden_rows import POSTPONED_ID
from ledgermq.remoting.message.properties import decode_properties, whole_number
from ledgermq.remoting.names import RECALL_TOPIC

from .delay_rules import HELD_UNTIL, RECALLS, TIMER_OUT, recall_key
from .internal_queues import InternalQueues

_QUEUE: Final = (RECALL_TOPIC, 0)
_POSTPONED: Final = (RECALL_TOPIC, POSTPONED_ID)
_SECOND_MS: Final = 1000
# Time for which a recall is kept after its message was due. A new leader may lack the latest
# offsets, and then processes some messages again.
_KEPT_MS: Final = 60_000


# `recall_key`, and the second in which the message is due.
RecallName = tuple[str, int]


def read_recall(properties: bytes) -> tuple[RecallName, int] | None:
    """Return the (key, due second) and due time (ms since 1970) of a recall's target message."""
    recall = decode_properties(properties)
    due = recall.get(TIMER_OUT, "")
    if not due.isdecimal():
        return None
    return (recall.get(RECALLS, ""), int(due) // _SECOND_MS), int(due)


def recall_name(properties: bytes) -> RecallName:
    """Return the (key, due second) by which a recall identifies a waiting message."""
    waiting = decode_properties(properties)
    return recall_key(waiting), whole_number(waiting.get(TIMER_OUT, "")) // _SECOND_MS


class Recalls:
    """The recalls whose messages may not have been dropped yet."""

    def __init__(self, queues: InternalQueues, reader: MessageReader) -> None:
        """`queues`: the internal queues of the group that delivers delayed messages."""
        self._queues = queues
        self._reader = reader
        # Queue offset of the recall, and when the message is due. In the order of the offsets.
        self._found: dict[RecallName, tuple[int, int]] = {}
        self._next = 0
        self._reading = asyncio.Lock()
        # Recalls that were accepted, and that `read` has not seen yet.
        self._pending: list[RecallName] = []

    async def clear(self) -> None:
        """Forget all recalls; the next `read` starts at the oldest."""
        async with self._reading:
            self._found.clear()
            self._next = 0

    @contextmanager
    def pending(self, properties: bytes) -> Iterator[None]:
        """A context for appending a recall with these properties, and for the `read` after it."""
        names = [found[0]] if (found := read_recall(properties)) else []
        self._pending += names
        try:
            yield
        finally:
            for name in names:
                self._pending.remove(name)

    def is_pending(self, properties: bytes) -> bool:
        """Whether a recall of the waiting message with these properties is being appended."""
        return bool(self._pending) and recall_name(properties) in self._pending

    async def read(self) -> None:
        """Read new recalls; cheap when there is none."""
        if self._next >= self._reader.max_offset(*_QUEUE):
            return
        async with self._reading:
            await self._read_new()

    async def _read_new(self) -> None:
        self._next = max(self._next, self._queues.offset(_QUEUE), self._reader.min_offset(*_QUEUE))
        while messages := await self._queues.read(_QUEUE, self._next):
            for stored in messages:
                if found := read_recall(stored.message.properties):
                    name, due_ms = found
                    self._found.setdefault(name, (stored.offset, due_ms))
            self._next = messages[-1].offset + 1

    def has(self, properties: bytes) -> bool:
        """Whether a waiting message with these properties was recalled."""
        return bool(self._found) and recall_name(properties) in self._found

    def note_copy(self, properties: bytes) -> None:
        """Store the due time of a copy in the wheel, if it is later than a recall would name."""
        waiting = decode_properties(properties)
        named_ms = whole_number(waiting.get(TIMER_OUT, ""))
        due_ms = whole_number(waiting.get(HELD_UNTIL, "").partition(",")[2])
        if named_ms and due_ms > max(named_ms + _SECOND_MS, self._queues.offset(_POSTPONED)):
            self._queues.store(_POSTPONED, due_ms)

    def forget(self, now_ms: int, latest_ms: int) -> None:
        """Forget the oldest recalls; all messages that were due at `now_ms` must be delivered.

        No message is due after `latest_ms`; a later stored time is from a wrong clock.
        """
        postponed_ms = self._queues.offset(_POSTPONED)
        if now_ms - _KEPT_MS < postponed_ms <= latest_ms:
            return
        old = [*takewhile(lambda found: found[1][1] + _KEPT_MS <= now_ms, self._found.items())]
        for key, _ in old:
            del self._found[key]
        if old:
            first = next(iter(self._found.values()), (self._next, 0))[0]
            self._queues.store(_QUEUE, first)
