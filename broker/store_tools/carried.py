"""Unpacks the parcels of a group's log for a Java broker, which builds its queues in log order.

So the carried records become the entries of new files *before* the log's first one. They always fit
there, because they came from there. They keep their store times, and get new physical offsets.

They keep their queue offsets too, unless only an archive has some messages behind them. Java's
queues have no holes, so such records move up, and the consumer offsets move with them.
"""

import heapq
import struct
from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import BinaryIO, Final

from ledgermq.base.flush import flush_to_disk
from ledgermq.broker.log.stored_message import body_span
from ledgermq.broker.queues.consume_queue import Unit, unpack_units
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.retention.parcels.format import decode_directory, decode_table
from ledgermq.broker.retention.parcels.pieces import Parcel, Piece, insert, reach, within
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.begin import Begin
from ledgermq.remoting.message.record import encode_record, peek_record
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import PARCEL_TOPIC

from .node_log import NodeLog, QueuePart

# A record's queue offset and physical offset. Source: docs/internals/upstream/message-format.md §1.
_OFFSETS, _OFFSETS_AT = struct.Struct(">qq"), 20
_END: Final = 1 << 62
_FILLER_BYTES: Final = 1 << 20

# A record's original position, its position in a parcel, its size and its queue offset for Java.
_Place = tuple[int, int, int, int]


class Carried:
    """The carried messages of a log whose checksums were verified; pass it to `add` first."""

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        self._pieces = defaultdict[QueueKey, list[Piece]](list)
        self._local_firsts: dict[QueueKey, int] = {}

    def add(self, part: QueuePart) -> None:
        """Collect the parcels of a part of the log, or note where its queue begins."""
        if part.queue[0] != PARCEL_TOPIC:
            if part.queue not in self._local_firsts and self._log.holds(part):
                self._local_firsts[part.queue] = part.batch.queue_offset
            return
        for pos, size, _ in unpack_units(part.batch.units):
            record = self._log.record(pos, size)
            start, end = body_span(record)
            # A change of the topics ends a part, so its first index serves for all its parcels.
            parcel = Parcel(0, pos, size, part.batch.log_index)
            for run, at in decode_directory(record[start:end]).runs:
                key = run.topic, run.queue_id
                if self._log.holds(QueuePart(key, part.batch)):
                    piece = Piece(run.first, run.first + run.number, run, pos + start + at, parcel)
                    insert(self._pieces[key], piece)

    def _following(self, key: QueueKey) -> int:
        """Return the offset after a queue's carried messages, in both programs."""
        return self._local_firsts.get(key, self._pieces[key][-1].stop)

    def _readable(self, key: QueueKey, first: int = 0) -> list[Piece]:
        """Return the pieces of a queue that a broker would serve, from an offset on."""
        metadata, pieces, stop = self._log.metadata, self._pieces[key], self._following(key)
        lowest = 0 if metadata.archive else reach(pieces, stop)
        return list(within(pieces, max(first, lowest, metadata.expiry.first_offset(*key)), stop))

    def ends(self) -> dict[QueueKey, int]:
        """Return the offset after the carried messages of each queue that has some."""
        return {key: self._following(key) for key in self._pieces if self._readable(key)}

    def java_offset(self, key: QueueKey, offset: int) -> int:
        """Return the offset from which Java serves the messages that follow `offset` here."""
        if key not in self._pieces or offset >= (following := self._following(key)):
            return offset
        return following - sum(piece.stop - piece.start for piece in self._readable(key, offset))

    def _units(self, piece: Piece) -> Iterator[tuple[Unit, int]]:
        """Yield the original unit of each record of a piece, and its position in the parcel."""
        table = decode_table(piece.run, self._log.record(piece.pos, piece.run.table_bytes))
        for n in range(piece.start - piece.run.first, piece.stop - piece.run.first):
            yield table.units[n], piece.pos + table.starts[n]

    def take(self, key: QueueKey, wanted: Mapping[int, object]) -> Iterator[tuple[int, Unit]]:
        """Yield those of these offsets that only a parcel has, each with its place in there."""
        for piece in within(self._pieces.get(key, ()), 0, self._local_firsts.get(key, _END)):
            if any(offset in wanted for offset in range(piece.start, piece.stop)):
                for offset, (unit, pos) in enumerate(self._units(piece), piece.start):
                    if offset in wanted:
                        yield offset, unit._replace(physical_offset=pos)

    def _places(self, key: QueueKey) -> Iterator[_Place]:
        units = (found for piece in self._readable(key) for found in self._units(piece))
        for offset, (unit, pos) in enumerate(units, self.java_offset(key, 0)):
            yield unit.physical_offset, pos, unit.size, offset

    def _laid_out(self, file_bytes: int) -> Iterator[tuple[int, int, _Place]]:
        """Yield all records in their original order, each with its file's number and its start."""
        number = at = 0
        for place in heapq.merge(*map(self._places, self._pieces)):
            size = entry.HEADER_BYTES + place[2]
            if at + size + entry.BLANK_BYTES > file_bytes:
                number, at = number + 1, 0
            yield number, at, place
            at += size

    def write_before(self, begin: Begin, folder: Path, file_bytes: int) -> None:
        """Write the files that lead up to the begin of the log."""
        files = count = end = store_ms = chain = 0
        for number, at, place in self._laid_out(file_bytes):
            files, count, end = number + 1, count + 1, at + entry.HEADER_BYTES + place[2]
        fillers = _filler_sizes(file_bytes - entry.BLANK_BYTES - end, begin.index - count)
        index = begin.index - count - len(fillers)

        def write(file: BinaryIO, record: bytes, offset: int) -> None:
            nonlocal index, chain
            pos, data = base + file.tell(), bytearray(record)
            _OFFSETS.pack_into(data, _OFFSETS_AT, offset, pos + entry.HEADER_BYTES)
            header, chain = entry.encode(index, begin.term, pos, bytes(data), chain)
            file.write(header + data)
            index += 1

        for number, records in groupby(self._laid_out(file_bytes), itemgetter(0)):
            base = begin.pos - (files - number) * file_bytes
            with (folder / f"{base:020d}").open("wb") as file:
                for _, _, (_, pos, size, offset) in records:
                    write(file, record := self._log.record(pos, size), offset)
                    store_ms = peek_record(record).store_timestamp_ms
                for size in fillers if number == files - 1 else ():
                    write(file, _filler(size, store_ms), 0)
                file.write(entry.blank(file_bytes - file.tell()))
                file.truncate(file_bytes)
                flush_to_disk(file.fileno())


def _filler_sizes(room: int, most: int) -> list[int]:
    """Return the body sizes of up to `most` entries that fill some bytes exactly.

    A follower begins a new file only for an entry that does not fit, and so does an import.
    """
    empty = entry.HEADER_BYTES + len(_filler(0, 0))
    count = min(-(-room // _FILLER_BYTES), most) if room >= empty else 0
    return [(room + n) // count - empty for n in range(count)]


def _filler(body_bytes: int, store_ms: int) -> bytes:
    """Return a record that belongs to no queue; no record is shorter than an empty one."""
    return encode_record(
        topic=b"-",
        queue_id=0,
        flag=0,
        queue_offset=0,
        physical_offset=0,
        sys_flag=SysFlag.TRANSACTION_ROLLBACK,
        born_timestamp_ms=store_ms,
        born_host=bytes(8),
        store_timestamp_ms=store_ms,
        store_host=bytes(8),
        reconsume_times=0,
        prepared_transaction_offset=0,
        body=bytes(body_bytes),
        properties=b"",
    )
