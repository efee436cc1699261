"""Buffers changed consumer offsets: queries see them at once, the log gets them in batches.

Invariant: an offset stays in the buffer until a record is applied that was written after the offset
arrived, or until this node no longer leads.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice

from msgspec import Struct

from ledgermq.base.errors import PeerError
from ledgermq.broker.interfaces import AppendResult, OnDone
from ledgermq.remoting.names import POP_GROUP

from .offset_keys import FlatOffsets
from .parts.base import Offsets
from .parts.groups import OffsetsPut

# Size of an offset in a record without its names: numbers and lengths.
_OFFSET_BYTES = 32
# The periodic write takes so many groups, and the next ones when these are applied.
_GROUPS_AT_ONCE = 64
# Seconds between offset writes while the disk is nearly full: retention needs the remaining space.
SPARING_S = 10.0

# Group, topic, queue id and offset.
_Row = tuple[str, str, int, int]


class _Moved(Struct, gc=False):
    """A changed offset, and the number of writes of the buffer before it arrived.

    The value alone does not tell which record holds it: an offset can return to an earlier value.
    """

    offset: int
    writes: int


class OffsetBuffer:
    """Offsets by group, topic and queue that changed since they were last applied."""

    def __init__(
        self,
        interval_ms: int,
        max_record_bytes: int,
        *,
        may_write: Callable[[], bool],
        write: Callable[[list[OffsetsPut], OnDone], None],
        spares_room: Callable[[], bool] = lambda: False,
    ) -> None:
        """Nothing is written yet.

        Args:
            interval_ms: longest time between the arrival of an offset and its write.
            max_record_bytes: largest record; more offsets are written in several.
            may_write: whether this node can append now.
            write: appends records, all or none.
            spares_room: whether the disk is so full that the writes must be rare.
        """
        self._interval_s = interval_ms / 1000
        self._max_record_bytes = max_record_bytes
        self._may_write = may_write
        self._write = write
        self._spares_room = spares_room
        self._moved: dict[str, dict[str, dict[int, _Moved]]] = {}
        self._writes = 0
        # The groups that the periodic write has not reached yet.
        self._due: Iterator[str] = iter(())
        self._timer: asyncio.TimerHandle | None = None

    def get(self, group: str, topic: str, queue_id: int) -> int | None:
        """The offset if it changed; None: the metadata has the current one."""
        moved = self._moved.get(group, {}).get(topic, {}).get(queue_id)
        return None if moved is None else moved.offset

    def of(self, group: str, topic: str, applied: Mapping[int, int]) -> Mapping[int, int]:
        """The offsets of a group in a topic by queue id: the changed ones, else the applied."""
        changed = self._moved.get(group, {}).get(topic)
        return {**applied, **{q: m.offset for q, m in changed.items()}} if changed else applied

    def topics_of(self, group: str) -> Iterable[str]:
        """The topics in which offsets of a group have changed."""
        return self._moved.get(group, ())

    def groups_of(self, topic: str) -> list[str]:
        """The groups whose offsets in a topic have changed."""
        return [group for group, by_topic in self._moved.items() if topic in by_topic]

    def __iter__(self) -> Iterator[_Row]:
        """Group, topic, queue id and offset of each that changed."""
        return self._rows(self._moved)

    def _rows(self, groups: Iterable[str]) -> Iterator[_Row]:
        for group in groups:
            for topic, queues in self._moved[group].items():
                for queue_id, moved in queues.items():
                    yield group, topic, queue_id, moved.offset

    def put(self, group: str, topic: str, queue_id: int, offset: int) -> None:
        """Store an offset; it is written within the interval."""
        queues = self._moved.setdefault(group, {}).setdefault(topic, {})
        queues[queue_id] = _Moved(offset, self._writes)
        self._arm()

    def replace(self, group: str, topic: str, queue_id: int, offset: int) -> bool:
        """Store an offset if the buffer has one of that queue; return whether it has."""
        try:
            moved = self._moved[group][topic][queue_id]
        except KeyError:
            return False
        if moved.offset != offset:
            moved.offset, moved.writes = offset, self._writes
            self._arm()
        return True

    def put_changed(
        self, group: str, topic: str, offsets: Mapping[int, int], applied: Mapping[int, int]
    ) -> None:
        """Store those offsets, by queue id, that differ from the buffered or else applied ones."""
        buffered, changed = self._moved.get(group, {}).get(topic, {}), {}
        for queue_id, offset in offsets.items():
            moved = buffered.get(queue_id)
            if offset != (applied.get(queue_id) if moved is None else moved.offset):
                changed[queue_id] = _Moved(offset, self._writes)
        if changed:
            self._moved.setdefault(group, {}).setdefault(topic, {}).update(changed)
            self._arm()

    def put_now(self, offsets: FlatOffsets, on_done: OnDone) -> None:
        """Store offsets, at least one, and write them at once."""
        for key, offset in offsets.items():
            self.put(*key, offset)
        self._write_all([(*key, offset) for key, offset in offsets.items()], on_done)

    def _arm(self) -> None:
        if self._timer is None:
            loop = asyncio.get_running_loop()
            wait_s = max(self._interval_s, SPARING_S * self._spares_room())
            self._timer = loop.call_later(wait_s, self._on_interval)

    def _on_interval(self) -> None:
        self._timer = None
        if len(self._moved) <= _GROUPS_AT_ONCE:
            self.flush()
        else:
            self._due = iter(list(self._moved))
            self._write_due()

    def _write_due(self, last: AppendResult | PeerError | None = None) -> None:
        if isinstance(last, PeerError) or not self._may_write():
            return
        due = (group for group in self._due if group in self._moved and group != POP_GROUP)
        if groups := list(islice(due, _GROUPS_AT_ONCE)):
            self._write_all(self._rows(groups), self._write_due)
        elif POP_GROUP in self._moved:
            # It says which pops the other offsets include, so it must not precede any of them.
            self.flush()

    def flush(self) -> None:
        """Write the changed offsets now, in one record unless it would be too large."""
        self._disarm()
        if not self._moved or not self._may_write():
            return
        self._write_all(self)

    def flush_group(self, group: str) -> None:
        """Write the changed offsets of one consumer group now."""
        if group in self._moved and group != POP_GROUP and self._may_write():
            self._write_all(self._rows([group]))

    def _write_all(self, rows: Iterable[_Row], on_done: OnDone | None = None) -> None:
        self._writes += 1
        records = list(self._records(rows))
        written = partial(self._written, records, self._writes, on_done)
        self._write([OffsetsPut(offsets=record) for record in records], written)

    def _records(self, rows: Iterable[_Row]) -> Iterator[Offsets]:
        record: Offsets = {}
        size = 0
        for group, topic, queue_id, offset in rows:
            # A character needs up to 4 bytes in UTF-8.
            more = 4 * (len(group) + len(topic)) + _OFFSET_BYTES
            if record and size + more > self._max_record_bytes:
                yield record
                record, size = {}, 0
            record.setdefault(group, {}).setdefault(topic, {})[queue_id] = offset
            size += more
        yield record

    def _written(
        self,
        records: list[Offsets],
        write: int,
        on_done: OnDone | None,
        result: AppendResult | PeerError,
    ) -> None:
        """Remove the offsets of applied records; those of refused ones are written again."""
        for record in () if isinstance(result, PeerError) else records:
            for group, by_topic in record.items():
                for topic, queues in by_topic.items():
                    waiting = self._moved.get(group, {}).get(topic, {})
                    for queue_id in queues:
                        moved = waiting.get(queue_id)
                        if moved is not None and moved.writes < write:
                            del waiting[queue_id]
            self._drop_empty(record)
        if self._moved and self._may_write():
            self._arm()
        if on_done is not None:
            on_done(result)

    def _drop_empty(self, groups: Iterable[str]) -> None:
        for group in groups:
            by_topic = self._moved.pop(group, {})
            if kept := {topic: queues for topic, queues in by_topic.items() if queues}:
                self._moved[group] = kept

    def drop_topic(self, topic: str) -> None:
        """Remove the offsets of a deleted topic."""
        for by_topic in self._moved.values():
            by_topic.pop(topic, None)
        self._drop_empty(list(self._moved))

    def drop_group(self, group: str) -> dict[str, dict[int, int]]:
        """Remove and return the offsets of a group that is being deleted; see `put_back`."""
        dropped = self._moved.pop(group, {})
        return {t: {q: m.offset for q, m in queues.items()} for t, queues in dropped.items()}

    def put_back(self, group: str, dropped: dict[str, dict[int, int]]) -> None:
        """Restore the offsets after a refused deletion, except those that changed since."""
        for topic, queues in dropped.items():
            for queue_id, offset in queues.items():
                if self.get(group, topic, queue_id) is None:
                    self.put(group, topic, queue_id, offset)

    def clear(self) -> None:
        """Discard all offsets: this node no longer leads, so it cannot log them."""
        self._moved.clear()
        self._disarm()

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
