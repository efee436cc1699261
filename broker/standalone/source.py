"""Reads records from a standalone commitlog."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from typing import Final, override

from ledgermq.base.errors import PeerError
from ledgermq.broker.log.damage import DamagedRecordError
from ledgermq.broker.log.reader import RecordSource
from ledgermq.broker.log.record_check import RecordCheck
from ledgermq.broker.log.record_checksum import is_damaged
from ledgermq.broker.log.record_head import HEAD_BYTES, size_of
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.broker.queues.queue_table import ConsumeQueues
from ledgermq.broker.retention.cleaning.standalone import ReadsUnderWay
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message.record import RecordError, peek_record

from . import scan
from .commit_log import CommitLog
from .dispatch import StandaloneDispatcher
from .record_check import StandaloneCheck

log = logging.getLogger(__name__)

# Behind damage, an intact record is searched in reads of this size, which overlap by half.
_SEARCH_BYTES: Final = 16 << 20


class StandaloneSource(RecordSource):
    """The records that are dispatched; the broker continues after damage, see `log/damage.py`."""

    def __init__(
        self,
        commit_log: CommitLog,
        dispatcher: StandaloneDispatcher,
        threads: Executor,
        reads: ReadsUnderWay,
        trim_bounds: Callable[[], Awaitable[None]],
        *,
        logs_damage: bool,
    ) -> None:
        """Read the records that `dispatcher` has applied; `reads` counts reads in threads.

        `trim_bounds` lets all queues begin where the log does. A master does not need
        `logs_damage`, because it reports its losses.
        """
        self._logs_damage = logs_damage
        self._trim_bounds = trim_bounds
        self._log = commit_log
        self._dispatcher = dispatcher
        self._queues: ConsumeQueues = dispatcher.queues
        self._threads = threads
        self._reads = reads
        self.segment_bytes = commit_log.segment_bytes
        # The damaged bytes of the log with their errors, so that they are searched only once.
        self._damage: dict[range, str] = {}

    @property
    @override
    def end_pos(self) -> int:
        return self._log.end_pos

    @override
    def gather_nowait(self, units: Sequence[Unit]) -> tuple[bytes, bytes] | None:
        return self._log.segments.gather_nowait(units, 0)

    @override
    async def read_at(self, pos: int, size: int) -> bytes:
        data = self._log.read_nowait(pos, size)
        if data is not None:
            return data
        loop = asyncio.get_running_loop()
        with self._reads.reading(pos):
            return await loop.run_in_executor(self._threads, self._log.read, pos, size)

    @override
    def check(self, topic: str, queue_id: int) -> RecordCheck:
        return StandaloneCheck(topic, queue_id, self._dispatcher.applied)

    @override
    async def verify_unit(self, unit: Unit, offset: int, check: RecordCheck) -> bool:
        pos = unit.physical_offset
        if 0 <= pos < self._log.begin_pos:
            await self._trim_bounds()  # the reader then sees that the message has been removed
            raise PeerError(ResponseCode.SYSTEM_ERROR, "the message was removed; try again")
        if not 0 <= pos < self._dispatcher.applied:
            return False
        loop = asyncio.get_running_loop()
        with self._reads.reading(pos):
            data = await loop.run_in_executor(self._threads, self._read_whole, pos, unit.size)
            if check.records(data, pos, [unit], [offset]) is not None:
                return True
            if (span := next((known for known in self._damage if pos in known), None)) is None:
                found = await loop.run_in_executor(self._threads, self._damage_around, pos)
                if found is None:
                    return False
                self._remember(span := found[0], found[1])
        raise DamagedRecordError(self._damage[span])

    def _remember(self, span: range, what: str) -> None:
        kept = {old: text for old, text in self._damage.items() if old.stop > self._log.begin_pos}
        text = str(self._log.damaged(span.start, what))
        if self._logs_damage and span not in kept:
            log.error("a message cannot be read: %s", text)
        self._damage = kept | {span: text}

    def _read_whole(self, pos: int, size: int) -> bytes:
        """Read bytes of one file. A disk returns fewer before a bad sector, which is no damage."""
        size = min(max(size, 0), scan.next_file(pos, self.segment_bytes) - pos)
        if len(data := self._log.read(pos, size)) < size:
            path, at = self._log.segments.path_of(pos), pos % self.segment_bytes + len(data)
            raise PeerError(ResponseCode.SYSTEM_ERROR, f"{path} cannot be read at byte {at}")
        return data

    def _damage_around(self, pos: int) -> tuple[range, str] | None:
        """Return the damaged bytes that include `pos`, and their fault; None: it is intact."""
        start, end = pos - pos % self.segment_bytes, scan.next_file(pos, self.segment_bytes)
        while True:
            at = self._record_at_or_before(start, pos)
            head = self._read_whole(at, HEAD_BYTES)
            if head.startswith(scan.blank(end - at)):
                return None
            try:
                size = size_of(head)
                scan.check(self._read_whole(at, size) if size <= end - at else head, at, end - at)
            except RecordError as e:
                if (start := self._intact_after(at, pos)) > pos:
                    return range(at, start), e.remark
            else:
                if (start := at + size) > pos:
                    return None

    def _record_at_or_before(self, start: int, pos: int) -> int:
        """Position of the record that contains byte `pos`, or of a damaged one before it.

        Found from the record at `start`, because the size of each record leads to the next one.
        """
        while True:
            at = start
            for offset, size in scan.walk(self._log.read_records(start), start):
                at = start + offset
                if at + size > pos:
                    return at
                at += size
            if at == start:
                return at
            start = at

    def _intact_after(self, at: int, pos: int) -> int:
        """Position of the next intact record; the search may end anywhere behind `pos`."""
        end = min(scan.next_file(at, self.segment_bytes), self._dispatcher.applied)
        for start in range(at + 1, pos + 1, _SEARCH_BYTES // 2) or [at + 1]:
            data = self._read_whole(start, min(_SEARCH_BYTES, end - start))
            if (found := scan.find_intact(data, start, self.segment_bytes)) is not None:
                return found
        return min(pos + _SEARCH_BYTES // 2, end)

    @override
    async def read_record(self, physical_offset: int) -> bytes | None:
        if not self._log.begin_pos <= physical_offset < self._dispatcher.applied:
            return None
        size = size_of(await self.read_at(physical_offset, HEAD_BYTES))
        if not 0 < size <= self.segment_bytes - physical_offset % self.segment_bytes:
            return None
        record = await self.read_at(physical_offset, size)
        try:
            peek = peek_record(record, check_crc=True)
            queue = self._queues.find(peek.topic.decode(), peek.queue_id)
        except PeerError, UnicodeDecodeError:
            return None
        if queue is None:
            return None
        # The bytes of a message may look like a record, so its queue must have a unit for it.
        units = await queue.read_later(peek.queue_offset, 1)
        is_it = units and units[0].physical_offset == physical_offset and units[0].size == size
        return record if is_it and not is_damaged(record) else None
