"""Reads the log of a group's stopped node from start to end."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ledgermq.broker.queues.consume_queue import pack_unit
from ledgermq.broker.queues.queue_batches import QueueBatch, QueueBatches, QueueKey, read_batches
from ledgermq.broker.queues.queue_snapshot import decode_payload
from ledgermq.broker.queues.tags_codes import TagsCodes, is_queued
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.log_reader import LogReader
from ledgermq.dledger.store.snapshots import Snapshot
from ledgermq.remoting.message.record import decode_record, peek_record
from ledgermq.remoting.names import INTERNAL_TOPIC

_READ_BYTES: Final = 4 << 20
_NO_END: Final = 1 << 62


class QueuePart(NamedTuple):
    """Consecutive messages of one queue."""

    queue: QueueKey
    batch: QueueBatch


def read_all_batches(data: bytes, index: int, codes: TagsCodes) -> Iterator[QueueBatches]:
    """Yield the messages of whole entries, also those that `read_batches` leaves out.

    Args:
        data: the entries.
        index: log index of the first entry.
        codes: computes tags codes.
    """
    at = 0
    while at < len(data):
        found = read_batches(data, at, index, codes)
        if found is None:
            header = entry.decode(data, at)
            found = _read_one(data, at, header, codes), at + header.size
        batches, at = found
        index = batches.log_index + 1
        yield batches


def _read_one(data: bytes, at: int, header: entry.EntryHeader, codes: TagsCodes) -> QueueBatches:
    """Return the message of one entry, or none if it belongs to no queue."""
    peek = peek_record(data, at + entry.HEADER_BYTES)
    batches: dict[QueueKey, QueueBatch] = {}
    if is_queued(peek.sys_flag):
        code = codes.of(peek.properties)
        unit = pack_unit(header.pos + entry.HEADER_BYTES, peek.size, code)
        batch = QueueBatch(header.log_index, peek.queue_offset, unit, [code])
        batches[peek.topic.decode(), peek.queue_id] = batch
    end = header.pos + header.size
    return QueueBatches(batches, header.log_index, end, header.term, peek.store_timestamp_ms)


class NodeLog:
    """The messages of a log, and the topics, groups and offsets at its end.

    Attributes:
        metadata: the state after the last entry.
        store_ms: latest store time read so far, ms since 1970.
    """

    def __init__(self, ledger: LogReader, snapshot: Snapshot | None) -> None:
        """Read the changes of the metadata since the newest snapshot."""
        self._ledger = ledger
        self.metadata = Metadata()
        self.store_ms = 0
        first = ledger.begin.index
        if snapshot is not None:
            self.metadata.restore(decode_payload(snapshot.payload).metadata)
            first = max(first, snapshot.index + 1)
        for (topic, _), batch in self._parts(first):
            if topic == INTERNAL_TOPIC:
                data, _ = ledger.read_entries(batch.log_index, batch.log_index, 1)
                payload = decode_record(data[entry.HEADER_BYTES :]).body
                self.metadata.apply(batch.log_index, entry.decode(data).term, payload)

    def parts(self, pos: int = 0, end_pos: int = _NO_END) -> Iterator[QueuePart]:
        """Yield the messages between two log positions, and some around them, in log order."""
        begins = [index for start, index in self._ledger.segment_begins() if start <= pos]
        return self._parts(begins[-1] if begins else self._ledger.begin.index, end_pos)

    def _parts(self, index: int, end_pos: int = _NO_END) -> Iterator[QueuePart]:
        codes, last = TagsCodes(), self._ledger.end_index
        while index <= last:
            data, reached = self._ledger.read_entries(index, last, _READ_BYTES)
            for batches in read_all_batches(data, index, codes):
                self.store_ms = max(self.store_ms, batches.store_ms)
                yield from map(QueuePart._make, batches.by_queue.items())
                if batches.end_pos >= end_pos:
                    return
            index = reached + 1

    def holds(self, part: QueuePart) -> bool:
        """Return whether the topic of these messages exists, and was not deleted since."""
        created = self.metadata.creation_index(part.queue[0])
        return created is not None and created <= part.batch.log_index

    def record(self, pos: int, size: int) -> bytes:
        """Return the record at a position of the log."""
        return self._ledger.data.read(pos, size)
