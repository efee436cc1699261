"""Copies a Java log entry by entry, and builds the queues and the key index on the way."""

import struct
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, Self

from ledgermq.base.checksum import crc32
from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.group.queue_mark import QueueMark
from ledgermq.broker.key_index.key_index import KeyIndex
from ledgermq.broker.key_index.record_keys import read_entry_keys
from ledgermq.broker.queues.queue_builder import QueueBuilder
from ledgermq.broker.queues.queue_snapshot import Progress
from ledgermq.broker.queues.queue_table import ConsumeQueues, QueueRow
from ledgermq.broker.queues.tags_codes import TagsCodes
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import encode_op
from ledgermq.broker.state.parts.log import Noop
from ledgermq.dledger.disk import OsDisk
from ledgermq.dledger.errors import DamagedError
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry_batch import EntryBatch
from ledgermq.dledger.store.entry_index import UNIT
from ledgermq.dledger.store.ledger import Ledger
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.message.record import encode_record, peek_record
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import INTERNAL_TOPIC

from .java_store import QueueFiles
from .node_log import read_all_batches

# Fields before the body of a record with IPv4 hosts: body CRC, system flag, body length.
_BODY: Final = struct.Struct(">8xI24xi44xi")
_V6: Final = SysFlag.BORN_HOST_V6 | SysFlag.STORE_HOST_V6
_NO_HOST: Final = bytes(8)


class LogCopy:
    """The copied log, with the queues and the key index that are built from it.

    Attributes:
        progress: the end of the copied log.
        deleted: topics that have messages in the log but no longer exist.
    """

    def __init__(
        self, config: BrokerConfig, ledger: Ledger, topics: list[tuple[int, TopicConfig]]
    ) -> None:
        """Copy to an empty log; for `topics` see `State`."""
        disk = OsDisk()
        self.progress = Progress()
        self.deleted: set[str] = set()
        self._ledger = ledger
        self._codes = TagsCodes()
        self._threads = ThreadPoolExecutor(2)
        self._queues = ConsumeQueues(
            config.consume_queue_dir, config.mapped_file_size_consume_queue, disk, self._threads
        )
        self._mark = QueueMark(
            config.dledger_dir / "queues", config.mapped_file_size_consume_queue, disk
        )
        self._metadata = Metadata.imported(topics)
        self._builder = QueueBuilder(self._queues, self._metadata)
        self._builder.first_index = ledger.begin.index
        self._index: KeyIndex | None = None
        if config.message_index_enable:
            slots, entries = config.max_hash_slot_num, config.max_index_num
            self._index = KeyIndex(
                config.index_dir, disk, self._threads, slots=slots, entries=entries
            )

    async def __aenter__(self) -> Self:
        await self._queues.remove_all()
        if self._index is not None:
            await self._index.recover(0, 0, trusted=True)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._index is not None:
            await self._index.close()
        self._queues.close()
        self._mark.close()
        self._threads.shutdown()

    async def add(self, path: Path, batches: Iterable[EntryBatch]) -> None:
        """Copy the entries of a log file.

        Raises:
            DamagedError: entries are missing, or a message fails its CRC check.
        """
        for batch in batches:
            data = self._copy(path, batch)
            for queues in read_all_batches(data, batch[0][1].log_index + 1, self._codes):
                self.deleted |= {t for t, _ in queues.by_queue} - self._metadata.topics.keys()
                self._builder.add_batches(queues, {})
                self._advance(queues.log_index, queues.term, queues.end_pos, queues.store_ms)
            if self._index is not None:
                keys, last = read_entry_keys(data).keys, batch[len(batch) - 1][1]
                self._index.put(keys, last.pos + entry.HEADER_BYTES)
                if self._index.is_full:
                    await self._index.flush()
        self._ledger.sync()

    def _advance(self, index: int, term: int, end_pos: int, store_ms: int) -> None:
        progress = self.progress
        progress.index, progress.term, progress.end_pos = index, term, end_pos
        progress.store_ms = max(progress.store_ms, store_ms)

    def _copy(self, path: Path, batch: EntryBatch) -> bytes:
        """Copy entries with new checksums, as Java writes none; return what was written."""
        ledger, first, last = self._ledger, batch[0][1], batch[len(batch) - 1][1]
        if first.log_index != ledger.end_index:  # the copy's indexes are one higher
            what = f"entry {first.log_index} follows entry {ledger.end_index - 1}"
            raise DamagedError(path, first.pos - int(path.name), what)
        records, at = _checked_records(path, batch), 0
        for term, count in batch.runs():
            ledger.stage(term, records[at : at + count])
            at += count
        ledger.write_staged()
        if ledger.end_pos != last.pos + last.size:
            what = f"entry {last.log_index} has a wrong position"
            raise DamagedError(path, last.pos - int(path.name), what)
        return ledger.cache.newest

    def restore_ends(self, files: Iterable[QueueFiles]) -> None:
        """Let queues whose messages have all expired continue where Java's files end."""
        for java in files:
            queue = self._queues.get(java.topic, java.queue_id)
            if not queue.max_offset:
                self._queues.reset(queue, java.end)

    async def finish_queues(self) -> list[QueueRow]:
        """Flush all queues to disk; return their bounds."""
        await self._queues.flush_all()
        await self._queues.sync()
        self._mark.save(reliable=True)
        return self._queues.rows()

    def close_log(self, content: str) -> Progress:
        """Append a final entry with `content`, the snapshot's hash; return the log's end."""
        progress = self.progress
        record = _closing_record(progress, content, 0)
        (pos,) = self._ledger.reserve([len(record)])
        self._ledger.stage(
            progress.term, [_closing_record(progress, content, pos + entry.HEADER_BYTES)]
        )
        self._ledger.write_staged()
        self._advance(self._ledger.end_index, progress.term, self._ledger.end_pos, 0)
        return progress


def _checked_records(path: Path, batch: EntryBatch) -> list[bytes]:
    """Return the records of these entries.

    Raises:
        DamagedError: the body of a message fails its CRC check.
    """
    records: list[bytes] = []
    data, at = batch.data, 0
    for _, pos, size, _, _ in UNIT.iter_unpack(batch.units(0, len(batch))):
        record = data[at + entry.HEADER_BYTES : at + size]
        at += size
        records.append(record)
        crc, flag, length = _BODY.unpack_from(record) if len(record) > _BODY.size else (0, _V6, 0)
        if flag & _V6 or crc32(record[_BODY.size : _BODY.size + length]) & 0x7FFFFFFF != crc:
            try:
                peek_record(record, check_crc=True)
            except PeerError as e:
                raise DamagedError(path, pos - int(path.name), str(e)) from e
    return records


def _closing_record(progress: Progress, content: str, pos: int) -> bytes:
    """Return a record that belongs to no queue, like a new leader's no-op entry.

    It must be the same on all nodes, so it has neither their clock nor their address.
    """
    return encode_record(
        topic=INTERNAL_TOPIC.encode(),
        queue_id=0,
        flag=0,
        queue_offset=0,
        physical_offset=pos,
        sys_flag=SysFlag.TRANSACTION_ROLLBACK,
        born_timestamp_ms=progress.store_ms,
        born_host=_NO_HOST,
        store_timestamp_ms=progress.store_ms,
        store_host=_NO_HOST,
        reconsume_times=0,
        prepared_transaction_offset=0,
        body=encode_op(Noop(term=progress.term, leader=content)),
        properties=b"",
    )
