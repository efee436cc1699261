"""Popped messages that are invisible to their consumer group. No I/O.

Pop notes record the pops and acks of these messages in the log.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from heapq import nsmallest
from itertools import chain, count, takewhile
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec
from sortedcontainers import SortedKeyList

from ledgermq.base.errors import PeerError
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.headers.pop import MAX_INVISIBLE_S

from .keys.rows import RowChanges
from .lease_states import State
from .ordered_leases import OrderedLease

_MAX_INVISIBLE_MS: Final = MAX_INVISIBLE_S * 1000
# Greater than every log position: the messages of an ordered pop stay in their queue.
_NO_POSITION: Final = 1 << 62


class Handle(NamedTuple):
    """Identifies the messages of one pop from one queue.

    Attributes:
        start: queue offset of the first message.
        pop_ms: time of the pop, ms since 1970.
    """

    queue: GroupQueue
    start: int
    pop_ms: int


class Terms(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What decides the redelivery of an unordered pop.

    Attributes:
        max_retries: the consumer's own limit; with one, crashes use up retries too.
        error: the exception that the consumer has reported.
    """

    state: State
    max_retries: int | None = None
    error: str = ""


class Failed(NamedTuple):
    """Messages of an unordered pop whose handlers have failed; `delay_ms` None: dead letters."""

    handle: Handle
    offsets: Sequence[int]
    delay_ms: int | None
    error: str


class Popped(msgspec.Struct, array_like=True, tag="popped", eq=False):
    """The note that records a pop in the log (Java: a pop checkpoint).

    Attributes:
        invisible_ms: how long the messages are invisible.
        offsets: queue offsets of the messages that are not acknowledged, ascending.
        pos: position in the log of the first message, or an earlier one in the same file.
        following: queue offset of the group's next pop; None: unchanged.
        lease: the lease of an ordered pop; set only by `lease_note`.
        failed: `State.ends_in_failure`.
        former: start and pop time of the handle that the message had before a change of its
            invisible time.
        rows: for a group that is ordered by key; set only by `rows_note`.
        terms: of an unordered pop, unless `failed` says it all.
    """

    handle: Handle
    invisible_ms: int
    offsets: list[int]
    pos: int
    following: int | None = None
    lease: OrderedLease | None = None
    failed: bool = True
    former: tuple[int, int] | None = None
    rows: RowChanges | None = None
    terms: Terms | None = None

    def get_terms(self) -> Terms:
        """Return the terms; without stored ones, the expiry counts as no crash."""
        return self.terms or Terms(State.FAILED if self.failed else State.RELEASED)

    def set_terms(self, terms: Terms) -> None:
        """Store the terms, and keep `failed` consistent with them."""
        self.terms, self.failed = terms, terms.state.ends_in_failure

    def visible_ms(self, now_ms: int) -> int:
        """Return when the messages are redelivered, ms since 1970.

        If the clock of an earlier leader was ahead, the messages count as popped now.
        """
        if self.lease is not None:
            return self.lease.visible_ms
        return min(self.handle.pop_ms, now_ms) + self.invisible_ms


class Ended(msgspec.Struct, array_like=True, tag="ended"):
    """The note that records in the log that messages were acknowledged or redelivered."""

    handle: Handle
    offsets: list[int]


Note = Popped | Ended


def lease_key(queue: GroupQueue) -> Handle:
    """Return the handle that all notes about the leases of a queue share."""
    return Handle(queue, -1, 0)


def lease_note(queue: GroupQueue, lease: OrderedLease) -> Popped:
    """Return the note of a new or changed lease; it replaces the queue's previous note."""
    return Popped(lease_key(queue), lease.visible_ms, [], _NO_POSITION, None, lease, lease.failed)


def rows_note(queue: GroupQueue, changes: RowChanges) -> Popped:
    """Return the note that changes the rows of a queue; it makes no message invisible."""
    return Popped(Handle(queue, -2, 0), 0, [], _NO_POSITION, rows=changes)


class Invisible(msgspec.Struct, eq=False):
    """The messages of one pop that are not acknowledged.

    Attributes:
        note_offset: queue offset of the message that holds their note.
        note_pos: a log position after the messages, and at or before their note.
        visible_ms: when the messages are redelivered, ms since 1970.
    """

    note: Popped
    note_offset: int
    note_pos: int
    visible_ms: int


class Unfinished(NamedTuple):
    """The messages of a queue that a consumer group has popped and not acknowledged.

    Attributes:
        first: queue offset of the oldest one.
        number: their count.
        following: queue offset after the popped messages, if the group's offset stays before them.
        failures: the failed deliveries of the oldest one, if later messages wait for it; else None.
        passed: the number of messages before `following` that wait for their key, without a lease.
    """

    first: int
    number: int
    following: int = 0
    failures: int | None = None
    passed: int = 0


class InvisibleTable:
    """All invisible messages; `len` is their number."""

    def __init__(self) -> None:
        # In the order of their notes.
        self._pops: dict[Handle, Invisible] = {}
        self._by_time: SortedKeyList[Invisible] = SortedKeyList(key=attrgetter("visible_ms"))
        self._counts: Counter[GroupQueue] = Counter()
        self._of_queue: defaultdict[GroupQueue, set[Invisible]] = defaultdict(set)
        # The handles of changed messages, by their former handle and their queue offset.
        self._successors: dict[tuple[Handle, int], Handle] = {}

    def __len__(self) -> int:
        return self._counts.total()

    def __contains__(self, invisible: Invisible) -> bool:
        return self._pops.get(invisible.note.handle) is invisible

    # --- reading ------------------------------------------------------------------------------

    def get(self, handle: Handle) -> Invisible | None:
        """Return the messages of a pop; None: all are acknowledged or expired."""
        return self._pops.get(handle)

    @property
    def has_successors(self) -> bool:
        """Whether `successor` may find a handle."""
        return bool(self._successors)

    def successor(self, handle: Handle, offset: int) -> Handle | None:
        """Return the handle that a change has given a message; its consumer may not know it."""
        return self._successors.get((handle, offset)) if self._successors else None

    def unused_handle(self, queue: GroupQueue, start: int, now_ms: int) -> Handle:
        """Return a handle that no invisible message has, with the earliest time from now on."""
        handles = (Handle(queue, start, pop_ms) for pop_ms in count(now_ms))
        return next(handle for handle in handles if handle not in self._pops)

    @property
    def size(self) -> int:
        """The number of pops and leases."""
        return len(self._pops)

    def count(self, queue: GroupQueue) -> int:
        """Number of messages of a queue that are invisible to the group."""
        return self._counts[queue]

    @property
    def next_ms(self) -> int | None:
        """When the next messages are visible again, ms since 1970; None: there are none."""
        return self._by_time[0].visible_ms if self._by_time else None

    def due(self, now_ms: int) -> list[Invisible]:
        """Return the messages whose invisible time has expired."""
        return list(self._by_time.irange_key(max_key=now_ms))

    def all(self) -> list[Invisible]:
        """Return all pops and leases."""
        return list(self._pops.values())

    def queues(self) -> list[GroupQueue]:
        """Return the queues with invisible messages, without those of leases."""
        return list(+self._counts)

    def of(self, queue: GroupQueue) -> list[Invisible]:
        """Return the pops of a group from a queue."""
        return [i for i in self._pops.values() if i.note.handle.queue == queue]

    def handles_of(self, concerns: Callable[[GroupQueue], bool]) -> list[Handle]:
        """Return the handles of the unordered pops of some queues."""
        return [h for h in self._pops if concerns(h.queue) and h.start >= 0]

    def unfinished(self, queue: GroupQueue) -> Unfinished | None:
        """Return the invisible messages of a queue, without those of a lease; None: it has none."""
        if not self._counts.get(queue):
            return None
        first = min(i.note.offsets[0] for i in self._of_queue[queue] if i.note.offsets)
        return Unfinished(first, self._counts[queue])

    def after_due(self, queue: GroupQueue, due_ms: int, most: int) -> int:
        """Return the offset after the oldest messages of a queue that were all due at a time.

        It covers at most so many of them; 0: none.
        """
        pops = self._of_queue.get(queue, ())
        oldest = nsmallest(most, ((o, i.visible_ms) for i in pops for o in i.note.offsets))
        return max((o + 1 for o, _ in takewhile(lambda one: one[1] <= due_ms, oldest)), default=0)

    def awaiting_report(self, queue: GroupQueue, most: int) -> list[int]:
        """Return the lowest offsets of a queue's messages whose consumers may be handling them."""
        notes = (invisible.note for invisible in self._of_queue.get(queue, ()))
        held = (note.offsets for note in notes if note.terms and note.terms.state.awaits_report)
        return nsmallest(most, chain.from_iterable(held))

    def stored_before(self, pos: int) -> list[Invisible]:
        """Return the pops with a message before a position of the log."""
        return [i for i in self._pops.values() if i.note.pos < pos]

    def first_offsets(self) -> list[tuple[GroupQueue, int]]:
        """Return the first offset of each pop and lease."""
        notes = (invisible.note for invisible in self._pops.values())
        return [(n.handle.queue, n.lease.first if n.lease else n.offsets[0]) for n in notes]

    def noted_before(self, pos: int) -> list[Invisible]:
        """Return the pops whose note is before a position of the log."""
        return list(takewhile(lambda i: i.note_pos < pos, self._pops.values()))

    @property
    def oldest_note(self) -> int | None:
        """Queue offset of the oldest note that a new leader needs; None: it needs none."""
        return next(iter(self._pops.values())).note_offset if self._pops else None

    # --- changes ------------------------------------------------------------------------------

    def add(self, note: Popped, note_offset: int, note_pos: int, now_ms: int) -> Invisible:
        """Add a pop's messages to those with the same handle; a lease replaces the last one."""
        before = self._pops.get(note.handle)
        if before is not None:
            self._remove(before)
            if kept := set(before.note.offsets).difference(note.offsets):
                offsets = sorted(kept.union(note.offsets))
                note = msgspec.structs.replace(before.note, offsets=offsets)
        invisible = Invisible(note, note_offset, note_pos, note.visible_ms(now_ms))
        if note.offsets or (note.lease is not None and note.lease.waiting):
            self._pops[note.handle] = invisible
            self._by_time.add(invisible)
            self._of_queue[note.handle.queue].add(invisible)
            self._counts[note.handle.queue] += len(note.offsets)
            if note.former is not None:
                self._successors[_former_name(note, note.former)] = note.handle
        return invisible

    def clock_set(self, step_ms: int) -> None:
        """Apply a clock step, so that all remaining invisible times stay the same."""
        self._by_time.clear()
        for invisible in self._pops.values():
            invisible.visible_ms += step_ms
        self._by_time.update(self._pops.values())

    def move_note(self, invisible: Invisible, note_offset: int, note_pos: int) -> None:
        """Record the position of a rewritten note, if its messages are still invisible."""
        if invisible in self:
            invisible.note_offset, invisible.note_pos = note_offset, note_pos
            handle = invisible.note.handle
            self._pops[handle] = self._pops.pop(handle)

    def end(self, handle: Handle, offsets: Collection[int]) -> Ended | None:
        """Remove messages; return the note for those that were invisible, None if none was."""
        invisible = self._pops.get(handle)
        if invisible is None:
            return None
        before = invisible.note.offsets
        ended = [offset for offset in before if offset in offsets]
        if len(ended) == len(before):
            self._remove(invisible)
        else:
            # A new list: a pending note may have the old one.
            invisible.note.offsets = [offset for offset in before if offset not in offsets]
            self._count_less(handle.queue, len(ended))
        return Ended(handle, ended) if ended else None

    def clear(self) -> None:
        """Remove all messages."""
        self._pops.clear()
        self._by_time.clear()
        self._counts.clear()
        self._of_queue.clear()
        self._successors.clear()

    def _remove(self, invisible: Invisible) -> None:
        handle = invisible.note.handle
        del self._pops[handle]
        self._by_time.remove(invisible)
        of_queue = self._of_queue[handle.queue]
        of_queue.remove(invisible)
        if not of_queue:
            del self._of_queue[handle.queue]
        self._count_less(handle.queue, len(invisible.note.offsets))
        if invisible.note.former is not None:
            self._successors.pop(_former_name(invisible.note, invisible.note.former), None)

    def _count_less(self, queue: GroupQueue, count: int) -> None:
        self._counts[queue] -= count
        if not self._counts[queue]:
            del self._counts[queue]


def _former_name(note: Popped, former: tuple[int, int]) -> tuple[Handle, int]:
    return Handle(note.handle.queue, *former), note.handle.start


def check_invisible_time(time_ms: int) -> None:
    """Reject an invisible time that is negative or too long."""
    if not 0 <= time_ms <= _MAX_INVISIBLE_MS:
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"invisibleTime={time_ms} is not between 0 and {_MAX_INVISIBLE_MS} ms",
        )
