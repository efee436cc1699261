"""Reads records from a standalone commitlog."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from typing import override

from ledgermq.base.errors import PeerError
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


class StandaloneSource(RecordSource):
    """The records that are dispatched.

    A damaged record is refused, and the broker continues: no other node could repair it.
    """

    def __init__(
        self,
        commit_log: CommitLog,
        dispatcher: StandaloneDispatcher,
        threads: Executor,
        reads: ReadsUnderWay,
        trim_bounds: Callable[[], Awaitable[None]],
    ) -> None:
        """Read the records that `dispatcher` has applied; `reads` counts reads in threads.

        `trim_bounds` lets all queues begin where the log does.
        """
        self._trim_bounds = trim_bounds
        self._log = commit_log
        self._dispatcher = dispatcher
        self._queues: ConsumeQueues = dispatcher.queues
        self._threads = threads
        self._reads = reads
        self.segment_bytes = commit_log.segment_bytes
        # Physical offset of a unit -> the damage found there, so that it is searched only once.
        self._damage: dict[int, str] = {}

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
        if pos in self._damage:
            raise PeerError(ResponseCode.SYSTEM_ERROR, self._damage[pos])
        loop = asyncio.get_running_loop()
        reached = await loop.run_in_executor(self._threads, self._record_at_or_before, pos)
        head = await self.read_at(reached, HEAD_BYTES)
        data = await self.read_at(reached, size_of(head))
        try:
            scan.check(data, reached, self.segment_bytes - reached % self.segment_bytes)
        except RecordError as e:
            raise self._refusal(pos, reached, e.remark) from e
        return reached == pos and check.records(data, pos, [unit], [offset]) is not None

    def _record_at_or_before(self, pos: int) -> int:
        """Position of the record that contains byte `pos`, or of a damaged one before it.

        Found from the start of its file, where the size of each record leads to the next one.
        """
        start = pos - pos % self.segment_bytes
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

    def _refusal(self, unit_pos: int, pos: int, what: str) -> PeerError:
        """The refusal of the message at `unit_pos`, because the record at `pos` is damaged."""
        text = str(self._log.damaged(pos, what))
        if self._log.begin_pos <= unit_pos:
            log.error("a message cannot be read: %s", text)
            self._damage[unit_pos] = text
        return PeerError(ResponseCode.SYSTEM_ERROR, text)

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
