"""Checks the bytes of a run, and gives access to its messages. No I/O."""

from array import array
from bisect import bisect_left

from ledgermq.base.errors import PeerError
from ledgermq.broker.queues.consume_queue import UNIT_BYTES, Unit, pack_unit, unpack_units
from ledgermq.broker.queues.tags_codes import TagsCodes
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import peek_record

from .catalog import Run
from .format import Block, damaged
from .pieces import checked


class RunMessages:
    """The messages of a run; `len` is its memory in bytes. Call `add` for each block, in order."""

    def __init__(self, run: Run, data: bytes) -> None:
        """`data` is the run's `byte_range` of its object."""
        self.run = run
        self._data = data
        self._first_offset, self._data_at = run.offsets.start, run.byte_range.start
        self._units = bytearray()
        # Where the entries end in `data`, after a 0.
        self._ends = array("I", [0])

    def __len__(self) -> int:
        return len(self._data) + len(self._units) + len(self._ends) * self._ends.itemsize

    def add(self, block: Block, codes: TagsCodes) -> None:
        """Check the next block, and compute the units of its messages.

        Raises:
            DamagedObjectError: it is not what was written, or not what its directory describes.
        """
        name, start = self.run.object_name, block.at - self._data_at
        view = checked(name, block, self._data, self._data_at)
        topic, offset = block.topic.encode(), block.first_offset
        try:
            for at, header in entry.walk(view):
                peek = peek_record(self._data, start + at + entry.HEADER_BYTES)
                if (peek.topic, peek.queue_id, peek.queue_offset) != (
                    topic,
                    block.queue_id,
                    offset,
                ):
                    break
                code = codes.of(peek.properties)
                self._units += pack_unit(header.pos + entry.HEADER_BYTES, header.body_len, code)
                self._ends.append(start + at + header.size)
                offset += 1
        except PeerError as e:
            raise damaged(name, e.remark) from e
        if offset != block.first_offset + block.count:
            raise damaged(name, f"it lacks message {offset} of {block.topic}/{block.queue_id}")

    def units(self, offset: int, count: int) -> list[Unit]:
        """Return up to `count` units from a queue offset on."""
        start = (offset - self._first_offset) * UNIT_BYTES
        return unpack_units(bytes(self._units[start : start + count * UNIT_BYTES]))

    def record(self, offset: int) -> bytes:
        """Return the record at a queue offset."""
        number = offset - self._first_offset
        return self._data[self._ends[number] + entry.HEADER_BYTES : self._ends[number + 1]]

    def offset_at(self, at: int) -> int:
        """Return the queue offset of the entry that starts at byte `at` of the object."""
        return self._first_offset + bisect_left(self._ends, at - self._data_at)

    def offset_by_time(self, store_ms: int) -> int:
        """Return the queue offset of the first message that was stored then or later."""
        return self._first_offset + bisect_left(
            self.run.offsets,
            store_ms,
            key=lambda offset: peek_record(self.record(offset)).store_timestamp_ms,
        )
