"""Reads records from a group's log, where each follows the header of its entry."""

from collections.abc import Callable, Sequence
from typing import override

from ledgermq.base.errors import PeerError, StorageError
from ledgermq.broker.log.reader import RecordSource
from ledgermq.broker.log.record_check import RecordCheck
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.dledger.server import LogServer
from ledgermq.dledger.store import entry
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message.record import peek_record
from ledgermq.remoting.names import INTERNAL_TOPIC

from .record_check import GroupCheck


class GroupSource(RecordSource):
    """The entries that are dispatched."""

    def __init__(
        self,
        log_server: LogServer,
        *,
        applied: Callable[[], int],
        on_damage: Callable[[StorageError], None],
    ) -> None:
        """Read one member's log.

        Args:
            log_server: the member.
            applied: returns the highest index dispatched.
            on_damage: is called when the log is damaged; the node must stop.
        """
        self._log = log_server
        self._applied = applied
        self._on_damage = on_damage
        self.segment_bytes = log_server.config.segment_bytes

    @property
    @override
    def end_pos(self) -> int:
        return self._log.ledger.end_pos

    @override
    def gather_nowait(self, units: Sequence[Unit]) -> tuple[bytes, bytes] | None:
        return self._log.ledger.data.gather_nowait(units, entry.HEADER_BYTES)

    @override
    async def read_at(self, pos: int, size: int) -> bytes:
        return await self._log.read_at(pos, size)

    @override
    def check(self, topic: str, queue_id: int) -> RecordCheck:
        return GroupCheck(topic, queue_id, self._applied())

    @override
    async def verify_unit(self, unit: Unit, offset: int, check: RecordCheck) -> bool:
        start = unit.physical_offset - entry.HEADER_BYTES
        try:
            data, pos = await self._entry_around(start)
        except StorageError as e:
            raise self._damaged(e) from e
        return pos == start and check.records(data, start, [unit], [offset]) is not None

    def _damaged(self, e: StorageError) -> PeerError:
        self._on_damage(e)
        return PeerError(ResponseCode.SYSTEM_ERROR, f"this broker stops: {e}")

    async def _entry_around(self, pos: int) -> tuple[bytes, int]:
        """(the last dispatched entry that begins at `pos` or before, its position)."""
        low, high = self._log.begin.index, self._applied()
        data, found = b"", -1
        while low <= high:
            middle = (low + high) // 2
            entry_bytes = await self._log.read_entry(middle)
            if entry_bytes is None:
                low = self._log.begin.index
                continue
            its_pos = entry.decode(entry_bytes).pos
            if its_pos <= pos:
                data, found, low = entry_bytes, its_pos, middle + 1
            else:
                high = middle - 1
        return data, found

    @override
    async def read_record(self, physical_offset: int) -> bytes | None:
        pos = physical_offset - entry.HEADER_BYTES
        if pos < self._log.begin.pos or physical_offset >= self._log.ledger.end_pos:
            return None
        try:
            header = entry.decode(await self._log.read_at(pos, entry.HEADER_BYTES))
            index = header.log_index
            if header.pos != pos or not self._log.begin.index <= index <= self._applied():
                return None
            # The bytes of a message may look like an entry, so check the entry index.
            data = await self._log.read_entry(index)
            if data is None or (header := entry.decode(data)).pos != pos:
                return None
            record = data[entry.HEADER_BYTES :]
            peek = peek_record(record, check_crc=header.body_crc == 0)
        except StorageError as e:
            raise self._damaged(e) from e
        except PeerError:
            return None
        if peek.topic == INTERNAL_TOPIC.encode():
            return None
        return record if peek.physical_offset == physical_offset else None
