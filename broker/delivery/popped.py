"""Popped messages: invisible to their group until they are acknowledged or their time is over.

A pop moves the group's offset past the messages and appends a note (`pop_notes.py`); an
acknowledgement appends another note. The messages that are invisible are in memory. A new leader
reads the notes from the oldest that is still needed, so no message is lost with the leader.

A message whose time is over is appended again, with its count: to the group's retry topic, or after
too many deliveries to its dead-letter topic. If the leader is killed between the copy and its note,
the message is delivered twice. Source: PopReviveService of RocketMQ.

Messages that are popped in order have notes, too, but stay in their queue: see `ordered_leases.py`.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from ledgermq.broker.interfaces import Arrivals, OutgoingRecord, not_leader
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.log.stored_message import read_stored
from ledgermq.broker.state import topics
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.errors import PeerError

from .clock_steps import ClockSteps
from .internal_queues import InternalQueues, NotStoredError
from .invisible import (
    GroupQueue,
    Handle,
    Invisible,
    InvisibleTable,
    Note,
    Popped,
    turn_key,
    turn_note,
)
from .leader_service import LeaderService
from .ordered_leases import OrderedLease, next_turn
from .pop_notes import OnWritten, PopNotes
from .retries import to_retry

log = logging.getLogger(__name__)

_COUNTED_POS: Final = (topics.POP_GROUP, topics.POP_TOPIC, topics.LOG_POSITION_ID)
_MAX_WRITES: Final = 10_000
# Most pops whose messages are delivered again together, and most messages of one read.
_MAX_RUN: Final = 32
# A note this far from the end of the log is written again, so a new leader never has much to read.
_OLD_BYTES: Final = 128 << 20
_ROUND_S: Final = 1.0
# How long unread messages that must move wait for the end of their turn, and how often they look.
_TURN_WAIT_S, _TURN_POLL_S = 10.0, 0.05


class PoppedMessages(LeaderService):
    """The popped messages of one broker; serves requests on the ready leader, or on a master.

    Attributes:
        on_turn_end: is called when a group may pop from a queue in order again.
        interruptions: how often the service has dropped its pending notes.
    """

    def __init__(
        self,
        node: BrokerNode,
        queues: InternalQueues,
        reader: MessageReader,
        *,
        steps: ClockSteps,
        max_per_queue: Callable[[], int],
    ) -> None:
        """Nothing happens before `lead`.

        Args:
            node: has the groups and their offsets; creates topics.
            queues: the internal queues of `POP_GROUP`.
            reader: knows the bounds of the queues.
            steps: those of the clock.
            max_per_queue: returns how many messages of a queue may be invisible to a group.
        """
        super().__init__("popped messages cannot be delivered again", "popped messages")
        self._node = node
        self._metadata = node.metadata
        self._queues = queues
        self._reader = reader
        self._steps = steps
        # Number of steps that the times in memory take into account.
        self._known_steps = 0
        self._max_per_queue = max_per_queue
        self.on_turn_end: Callable[[GroupQueue], None] = lambda _queue: None
        self.interruptions = 0
        self._invisible = InvisibleTable()
        # While `store_again` runs: the messages before this position are being delivered again.
        self._removal_pos = 0
        # See `moving`.
        self._moving: set[GroupQueue] = set()
        # The last turn of each queue, with what is not committed yet.
        self._turns: dict[GroupQueue, OrderedLease] = {}
        # Queues with pops whose notes are not committed yet: offset of the next pop, and the stored
        # offset of the group at that time.
        self._ahead: dict[GroupQueue, tuple[int, int | None]] = {}
        # Queues whose offset in the log may be lower than the latest notes say.
        self._uncounted: set[GroupQueue] = set()
        self._notes = PopNotes(queues, reader, self._invisible, self.now_ms, self._committed)

    @property
    def is_idle(self) -> bool:
        """Whether this node serves pops, and no message is invisible."""
        return (
            self._is_ready.is_set() and self._invisible.next_ms is None and not self._notes.waiting
        )

    def lead(self, ready: bool) -> None:
        """Start when this node takes messages, and stop when it no longer does."""
        super().lead(ready)
        self._stop_serving(not_leader())
        if ready:
            self._tasks.append(asyncio.get_running_loop().create_task(self._write_notes()))

    def arrived(self, arrivals: Arrivals | None) -> None:
        """Do nothing: new messages are visible."""

    def _stop_serving(self, reason: PeerError) -> None:
        """Refuse the notes that wait; `_recover` finds out which are in the log."""
        self.interruptions += 1
        self._is_ready.clear()
        self._ahead.clear()
        self._notes.close(reason)

    async def store_again(self, pos: int) -> None:
        """Deliver messages before a position of the log again: their file will be removed.

        Their notes need not be stored again: each is in the log after its messages.
        """
        await self.ready()
        self._removal_pos = pos
        try:
            await self._settled()  # messages are not in the table while their note is pending
            await self._deliver_again(self._invisible.stored_before(pos), reserve=True)
            await self._settled()  # the copies of a round that runs now
        finally:
            self._removal_pos = 0

    async def _settled(self) -> None:
        """Wait until the pending notes are committed."""
        if self._notes.is_writing:
            await self._notes.written([])

    def now_ms(self) -> int:
        """The time, ms since 1970; after a step of the clock, the rest of all times stays."""
        now_ms = self._steps.now_ms()
        step_ms = self._steps.after(self._known_steps)
        self._known_steps = self._steps.count
        if step_ms:
            self._invisible.clock_set(step_ms)
            for queue, turn in list(self._turns.items()):
                self._changed_turn(queue, turn.clock_set(step_ms))
        return now_ms

    # --- requests -----------------------------------------------------------------------------

    @property
    def is_ready(self) -> bool:
        """Whether `ready` would return at once."""
        return self._is_ready.is_set() and len(self._notes.waiting) < _MAX_WRITES

    async def ready(self) -> None:
        """Wait until the invisible messages are known.

        Raises:
            PeerError: 14, not in time; 2, too many requests wait.
        """
        if len(self._notes.waiting) >= _MAX_WRITES:
            raise PeerError(
                ResponseCode.SYSTEM_BUSY, "too many pops and acknowledgements wait; try again"
            )
        await super().ready()

    def position(self, queue: GroupQueue) -> int | None:
        """Queue offset of the group's next pop; None: it has not read the queue yet."""
        stored = self._node.query_offset(*queue)
        following, before = self._ahead.get(queue, (stored, stored))
        # Another value means that the group's offset was reset.
        return following if before == stored else stored

    def is_full(self, queue: GroupQueue) -> bool:
        """Whether too many messages of the queue are invisible to the group."""
        return self._invisible.count(queue) >= self._max_per_queue()

    def has_unread(self, queue: GroupQueue, read_to: int = 0) -> bool:
        """Whether messages from offset `read_to` on are left for the group, or some are moving."""
        begin = max(self.position(queue) or 0, self._reader.min_offset(*queue[1:]), read_to)
        return self._reader.max_offset(*queue[1:]) > begin or queue in self._moving

    def pop(
        self, note: Popped, following: int, copies: Sequence[OutgoingRecord] = ()
    ) -> "asyncio.Future[None]":
        """Make messages invisible, and let the group's next pop begin at `following`.

        No other task may run between `position` and this call. The result is set once both changes
        are committed, and the `copies` with them.
        """
        self._move_ahead(note, following)
        return self._notes.written([note], copies)

    @asynccontextmanager
    async def moving(self, queue: GroupQueue) -> AsyncIterator[None]:
        """A context for moving unread messages of a queue; pops in order get nothing of it.

        It begins when the queue's turn has ended, so that two consumers do not work on the same
        messages. A turn that takes too long is ended by the move.
        """
        self._moving.add(queue)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(_TURN_WAIT_S):
                    while self._is_in_turn(queue, ""):  # noqa: ASYNC110 - a turn also ends by time
                        await asyncio.sleep(_TURN_POLL_S)
            yield
        finally:
            self._moving.discard(queue)
            self.on_turn_end(queue)

    async def discard(self, queue: GroupQueue) -> None:
        """Skip all present messages of a queue for the group; call it within `overruled`."""
        ended = [
            self._invisible.end(i.note.handle, i.note.offsets) for i in self._invisible.of(queue)
        ]
        self._notes.write([note for note in ended if note], lambda _: None)
        await self._node.put_offsets({queue: self._reader.max_offset(*queue[1:])})

    async def adopt(self, notes: Sequence[Popped]) -> None:
        """Make messages invisible that another program has popped, and return once this is stored.

        The offsets of their groups stay.
        """
        if notes:
            await self._notes.written(notes)

    def _move_ahead(self, note: Popped, following: int) -> None:
        """Let the group go on at `following`, which is stored once the note is committed."""
        note.following = following
        queue = note.handle.queue
        self._ahead[queue] = (following, self._node.query_offset(*queue))
        self._uncounted.add(queue)

    @asynccontextmanager
    async def overruled(self, concerns: Callable[[GroupQueue], bool]) -> AsyncIterator[None]:
        """A context in which an operator sets or deletes the offsets of the queues concerned.

        A new leader moves offsets on as the latest notes say. So all offsets are written first,
        with the position up to which they include the notes, and the notes that are not appended
        yet no longer move these offsets.
        """
        while self._tasks:
            await self.ready()
            if not any(map(concerns, self._uncounted)):
                break
            async with self._notes.appending:
                if self._is_ready.is_set():
                    self._overrule({queue for queue in self._uncounted if concerns(queue)})
                    yield
                    return
        yield

    def _overrule(self, queues: Collection[GroupQueue]) -> None:
        for write in self._notes.waiting:
            for note in write.notes:
                if isinstance(note, Popped) and note.handle.queue in queues:
                    note.following = None
        for queue in queues:
            self._ahead.pop(queue, None)
        self._uncounted.difference_update(queues)
        self._queues.store_position()
        self._node.flush_offsets()

    def waits(self, queue: GroupQueue, attempt: str) -> bool:
        """Whether a pop in order gets nothing of a queue, because of the messages of the last one.

        Args:
            queue: the queue, as the group reads it.
            attempt: see `OrderedLease`.
        """
        return queue in self._moving or self._is_in_turn(queue, attempt)

    def _is_in_turn(self, queue: GroupQueue, attempt: str) -> bool:
        turn = self._turns.get(queue)
        if turn is None:
            return False
        if turn.first != self.position(queue):
            # The group's offset was reset, or the topic deleted: a new one may begin at `first`.
            del self._turns[queue]
            return False
        return turn.excludes(attempt, self.now_ms())

    def pop_in_order(
        self, note: Popped, attempt: str
    ) -> "tuple[OrderedLease, asyncio.Future[None]]":
        """Like `pop`, but the messages keep their place: see `ordered_leases.py`."""
        queue, offsets = note.handle.queue, note.offsets
        last = self._turns.get(queue)
        turn = next_turn(last, note.handle.pop_ms, offsets, note.visible_ms(self.now_ms()), attempt)
        return turn, self.pop(self._changed_turn(queue, turn), turn.first)

    def acknowledge(
        self, acks: Collection[tuple[Handle, Collection[int]]], on_done: OnWritten
    ) -> None:
        """Acknowledge messages by their offsets; those whose time is over are ignored."""
        ended = (self._end(handle, offsets) for handle, offsets in acks)
        notes = [note for note in ended if note is not None]
        # A repeated acknowledgement has no note, and must not succeed before the first one does.
        if notes or self._notes.is_writing:
            self._notes.write(notes, on_done)
        else:
            on_done(None)

    def _end(self, handle: Handle, offsets: Collection[int]) -> Note | None:
        """End the invisibility of messages; returns the note about it, None: none was invisible."""
        queue, turn = handle.queue, self._turn_of(handle)
        if turn is None:
            return self._invisible.end(handle, offsets)
        if turn.waiting.keys().isdisjoint(offsets):
            return None
        after = turn.acknowledged(offsets)
        note = self._changed_turn(queue, after)
        if after.first != turn.first == self.position(queue):
            self._move_ahead(note, after.first)
        return note

    async def change(
        self, handle: Handle, offset: int, invisible_ms: int, *, failed: bool = True
    ) -> tuple[int, int] | None:
        """Restart the invisible time of a message; for `failed` see `Popped`.

        Returns:
            For the message's new handle: the time of the pop, ms since 1970, and how long after it
            the message is invisible. None: it is not invisible any more.
        """
        turn = self._turn_of(handle)
        if turn is not None and offset in turn.waiting:
            changed = turn.prolonged(offset, self.now_ms() + invisible_ms)
            await self._notes.written([self._changed_turn(handle.queue, changed)])
            return turn.pop_ms, changed.waiting[offset] - turn.pop_ms
        before = self._invisible.get(handle)
        if before is None or before.note.pos < self._removal_pos:
            return None
        ended = self._invisible.end(handle, [offset])
        if ended is None:
            return None
        restarted = Handle(handle.queue, offset, self.now_ms())
        note = Popped(restarted, invisible_ms, [offset], before.note.pos, failed=failed)
        await self._notes.written([ended, note])
        return restarted.pop_ms, invisible_ms

    def _turn_of(self, handle: Handle) -> OrderedLease | None:
        """The turn that a handle belongs to; None: it is of a pop without order, or too old."""
        turn = self._turns.get(handle.queue)
        return turn if turn is not None and turn.pop_ms == handle.pop_ms else None

    def _changed_turn(self, queue: GroupQueue, turn: OrderedLease) -> Popped:
        """Apply a change to a queue's turn; returns the note about it."""
        if turn.waiting:
            self._turns[queue] = turn
        else:
            self._turns.pop(queue, None)
        if known := self._invisible.get(turn_key(queue)):
            known.note.turn = turn  # `write_again` must not write the old one after the new one
        return turn_note(queue, turn)

    # --- notes --------------------------------------------------------------------------------

    async def _write_notes(self) -> None:
        """Append notes; after a failure stop serving until `_recover` has read them."""
        while True:
            try:
                await self._notes.append_all()
            except PeerError as e:
                self._stop_serving(e)
                self._changed.set()

    def _committed(self, notes: list[Popped], offset: int, pos: int) -> None:
        """Apply notes that are committed, in the message at `offset` and after byte `pos`."""
        before_ms = self._invisible.next_ms
        for note in notes:
            self._invisible.add(note, offset, pos, self.now_ms())
            self._move_group(note.handle.queue, note.following)
            if note.turn is not None and not note.turn.waiting:
                self.on_turn_end(note.handle.queue)
        if self._invisible.next_ms != before_ms:
            self._changed.set()

    def _move_group(self, queue: GroupQueue, following: int | None) -> None:
        """Store the group's offset after a pop, unless it was reset meanwhile."""
        ahead = self._ahead.get(queue)
        if following is None or ahead is None:
            return
        latest, before = ahead
        if before != self._node.query_offset(*queue):
            del self._ahead[queue]
            return
        self._node.commit_offset(*queue, following)
        if latest == following:
            del self._ahead[queue]
        else:
            self._ahead[queue] = (latest, following)

    async def _recover(self) -> None:
        """Find the invisible messages in the log."""
        await self._queues.settled()
        self._invisible.clear()
        self._turns.clear()
        counted_pos = self._metadata.offset(*_COUNTED_POS) or 0
        moved: dict[GroupQueue, int] = {}
        async for note, offset, pos in self._notes.read():
            if not isinstance(note, Popped):
                self._invisible.end(note.handle, note.offsets)
                continue
            if note.turn is not None:
                note.turn = note.turn.taken_over(self.now_ms())
                self._changed_turn(note.handle.queue, note.turn)
            self._invisible.add(note, offset, pos, self.now_ms())
            if note.following is not None and pos >= counted_pos:
                moved[note.handle.queue] = note.following
        self._uncounted = set(moved)
        # The killed leader may not have stored these offsets.
        for queue, following in moved.items():
            self._node.commit_offset(*queue, following)
        if moved:
            self._notes.store_progress()
        self._notes.open()

    # --- messages whose time is over ----------------------------------------------------------

    async def _work(self) -> None:
        """Deliver what is due, then wait for the end of the next invisible time."""
        self._changed.clear()
        await self._deliver_again(self._invisible.due(self.now_ms()))
        await self._notes.write_again(self._queues.end_pos() - _OLD_BYTES)
        next_ms, sleep_s = self._invisible.next_ms, None
        if next_ms is not None:
            sleep_s = min(max(next_ms - self.now_ms(), 0) / 1000, _ROUND_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(sleep_s):
                await self._changed.wait()

    async def _deliver_again(self, due: Sequence[Invisible], *, reserve: bool = False) -> None:
        """Append copies; with `reserve` also to a disk that is too full for sends."""
        problem: PeerError | NotStoredError | None = None
        for begin in range(0, len(due), _MAX_RUN):
            writes: list[asyncio.Future[None]] = []
            for invisible in due[begin : begin + _MAX_RUN]:
                try:
                    if invisible.note.offsets:
                        self._check_room(reserve=reserve)
                    copies = await self._copies(invisible)
                except (PeerError, NotStoredError) as e:
                    problem = e  # deliver the other messages first
                else:
                    writes += self._replace(invisible, copies)
            await asyncio.gather(*writes)
        if problem is not None:
            raise problem

    def _check_room(self, *, reserve: bool) -> None:
        if reserve:
            self._queues.check_room()
        elif refusal := self._queues.gauge.refusal():
            raise NotStoredError(refusal)

    async def prepare(self, copy: OutgoingRecord) -> bool:
        """Create the topic of a copy if necessary; False: the copy does not fit a log file.

        Sends leave room for what a copy adds. A message that was stored without that room is
        dropped, because its copy would block the notes of all groups.
        """
        if copy.topic not in self._metadata.topics:
            await self._node.create_topic(topics.new_one_queue_topic(copy.topic))
        refusal = self._node.records.misfit(copy)
        if refusal is not None:
            log.error("a message for %s is dropped: %s", copy.topic, refusal.remark)
        return refusal is None

    async def _copies(self, invisible: Invisible) -> dict[int, OutgoingRecord]:
        """The copies to append, by queue offset; creates their topics if necessary."""
        handle, offsets = invisible.note.handle, invisible.note.offsets
        copies: dict[int, OutgoingRecord] = {}
        group = topics.find_group(self._metadata.groups, handle.queue.group)
        if group is None:
            return copies
        for offset in offsets:
            if offset in copies:
                continue
            count = min(offsets[-1] - offset + 1, _MAX_RUN)
            for stored in await self._queues.read(handle.queue[1:], offset, count):
                # Messages after the note belong to a later topic of the same name.
                if stored.peek.physical_offset < invisible.note_pos and stored.offset in offsets:
                    copy = to_retry(group, invisible.note, read_stored(stored.record))
                    if await self.prepare(copy):
                        copies[stored.offset] = copy
        return copies

    def _replace(
        self, invisible: Invisible, copies: Mapping[int, OutgoingRecord]
    ) -> "list[asyncio.Future[None]]":
        """Append the copies of the messages that are still invisible."""
        if invisible not in self._invisible:
            return []
        handle, offsets = invisible.note.handle, invisible.note.offsets
        ended = self._invisible.end(handle, offsets)
        if invisible.note.turn is not None:
            self.on_turn_end(handle.queue)
        found = [copies[offset] for offset in offsets if offset in copies]
        if len(found) < len(offsets):
            group, topic, queue_id = handle.queue
            log.error(
                "%d messages that group %s has popped from %s/%d cannot be delivered again: they"
                " were removed, or the group was deleted",
                len(offsets) - len(found),
                group,
                topic,
                queue_id,
            )
        return [self._notes.written([ended], found)] if ended else []
