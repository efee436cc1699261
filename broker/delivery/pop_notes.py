"""Writes and reads pop notes: the log's records of pops and acks (Java: checkpoints and acks).

One message of `POP_TOPIC` holds many notes.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from ledgermq.base.errors import PeerError
from ledgermq.broker.interfaces import OnWritten, OutgoingRecord, not_leader
from ledgermq.broker.log.pending_appends import awaited
from ledgermq.broker.log.reader import MessageReader
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.names import POP_TOPIC

from .internal_queues import InternalQueues, NotStoredError
from .invisible import Invisible, InvisibleTable, Note, Popped

_QUEUE: Final = (POP_TOPIC, 0)
_NO_HOST: Final = bytes(8)
# Limits of one append.
_MAX_NOTES: Final = 1000
_MAX_COPY_BYTES: Final = 1 << 20
# Attempts to append while the broker is busy, and the pause between them.
_TRIES, _PAUSE_S = 20, 0.05

_encoder: Final = msgspec.json.Encoder()
_decoder: Final = msgspec.json.Decoder(list[Note])


class _Write(NamedTuple):
    """Notes that must be appended together.

    Attributes:
        copies: messages to append before them.
        again: the messages of the notes, if the table has them already.
        on_done: called once, with None after the commit, else with the error.
    """

    notes: Sequence[Note]
    copies: Sequence[OutgoingRecord]
    again: Sequence[Invisible]
    on_done: OnWritten


def read_notes(message: OutgoingRecord) -> list[Note]:
    """Decode the notes in a message of `POP_TOPIC`."""
    return _decoder.decode(message.body)


class PopNotes:
    """The queue of notes; it accepts notes between `open` and `close`.

    Attributes:
        waiting: the writes that no append has taken yet.
        appending: held while notes are appended.
    """

    def __init__(
        self,
        queues: InternalQueues,
        reader: MessageReader,
        invisible: InvisibleTable,
        now_ms: Callable[[], int],
        on_commit: Callable[[list[Popped], int, int], None],
    ) -> None:
        """Create the queue, closed.

        Args:
            queues: has the queue of notes.
            reader: has the bounds of the queue.
            invisible: the messages whose notes a new leader needs.
            now_ms: returns the time, ms since 1970.
            on_commit: called with the new notes of pops, the queue offset of their message, and
                a log position before that message.
        """
        self._queues = queues
        self._reader = reader
        self._invisible = invisible
        self._now_ms = now_ms
        self._on_commit = on_commit
        self._is_open = False
        self._has_writes = asyncio.Event()
        self.waiting: list[_Write] = []
        self.appending = asyncio.Lock()

    @property
    def is_writing(self) -> bool:
        """Whether some notes are not committed yet."""
        return bool(self.waiting) or self.appending.locked()

    def open(self) -> None:
        """Accept notes."""
        self._is_open = True

    def close(self, reason: PeerError) -> None:
        """Reject further notes, and fail those that wait."""
        self._is_open = False
        writes, self.waiting = self.waiting, []
        for write in writes:
            write.on_done(reason)

    def write(
        self,
        notes: Sequence[Note],
        on_done: OnWritten,
        copies: Sequence[OutgoingRecord] = (),
        again: Sequence[Invisible] = (),
    ) -> None:
        """Queue notes for the next append; the arguments are the attributes of `_Write`."""
        if self._is_open:
            self.waiting.append(_Write(notes, copies, again, on_done))
            self._has_writes.set()
        else:
            on_done(not_leader())

    def written(
        self,
        notes: Sequence[Note],
        copies: Sequence[OutgoingRecord] = (),
        again: Sequence[Invisible] = (),
    ) -> "asyncio.Future[None]":
        """Like `write`; the future is done when the notes are committed."""
        done, settle = awaited()
        self.write(notes, settle, copies, again)
        return done

    async def append_all(self) -> None:
        """Append the waiting notes, one batch at a time, until an append fails.

        Raises:
            PeerError: some of the notes may be in the log. Call `close`, and `read` them.
        """
        while True:
            if not self.waiting:
                self._has_writes.clear()
                await self._has_writes.wait()
            async with self.appending:
                if self.waiting:
                    await self._append_next()

    async def _append_next(self) -> None:
        writes = self._next_writes()
        is_last, oldest = not self.waiting, self._invisible.oldest_note
        pos = self._queues.end_pos()
        error: PeerError | None = not_leader()  # if this task is cancelled
        try:
            await self._append(writes)
            error = None
            # Only this task appends to the queue, so its last message has these notes.
            offset = self._reader.max_offset(*_QUEUE) - 1
            for invisible in (i for write in writes for i in write.again):
                self._invisible.move_note(invisible, offset, pos)
            new = [note for write in writes if not write.again for note in write.notes]
            self._on_commit([note for note in new if isinstance(note, Popped)], offset, pos)
            if is_last:
                self.store_progress(oldest)
        except PeerError as e:
            error = e
            raise
        finally:
            for write in writes:
                write.on_done(error)

    def _next_writes(self) -> list[_Write]:
        size = notes = count = 0
        for write in self.waiting[:_MAX_NOTES]:
            size += sum(len(copy.body) for copy in write.copies)
            notes += len(write.notes)
            if count and (size > _MAX_COPY_BYTES or notes > _MAX_NOTES):
                break
            count += 1
        writes, self.waiting = self.waiting[:count], self.waiting[count:]
        return writes

    async def _append(self, writes: list[_Write]) -> None:
        copies = [copy for write in writes for copy in write.copies]
        notes = _encoder.encode([note for write in writes for note in write.notes])
        record = OutgoingRecord(*_QUEUE, notes, b"", 0, 0, self._now_ms(), _NO_HOST)
        for _ in range(_TRIES):
            try:
                # Consumers must be able to pop and acknowledge on a full disk: that frees it.
                await self._queues.append([*copies, record], reserve=True)
                return
            except NotStoredError as e:
                reason = str(e)
                await asyncio.sleep(_PAUSE_S)
        raise PeerError(ResponseCode.SYSTEM_BUSY, reason)

    def store_progress(self, before: int | None = None) -> None:
        """Store the offset of the oldest note that is needed.

        Args:
            before: offset of the oldest note that was needed before the waiting writes; that note
                is kept while any write waits.
        """
        needed = (self._invisible.oldest_note, before if self.waiting else None)
        following = self._reader.max_offset(*_QUEUE)
        self._queues.store(_QUEUE, min((n for n in needed if n is not None), default=following))

    async def write_again(self, pos: int) -> None:
        """Rewrite the notes before a log position, so that a new leader has less to read."""
        old = self._invisible.noted_before(pos)
        for start in range(0, len(old), _MAX_NOTES):
            batch = [i for i in old[start : start + _MAX_NOTES] if i in self._invisible]
            notes = [msgspec.structs.replace(invisible.note, following=None) for invisible in batch]
            if batch:
                await self.written(notes, again=batch)

    async def read(self) -> AsyncIterator[tuple[Note, int, int]]:
        """Yield the notes from the oldest needed one on, with queue offset and log position."""
        offset = max(self._queues.offset(_QUEUE), self._reader.min_offset(*_QUEUE))
        while messages := await self._queues.read(_QUEUE, offset):
            for stored in messages:
                for note in read_notes(stored.message):
                    yield note, stored.offset, stored.pos
            offset = messages[-1].offset + 1
