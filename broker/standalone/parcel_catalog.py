"""The catalog of a log that no other node repairs: damage costs only the messages that it hits.

A lost message leaves a hole in its queue, which outlasts the damaged file, and the messages before
the hole may be unread. So a broker remembers in an empty file that holes are possible. Slaves learn
that from a *hole note*: a parcel without a directory, which 0.10.0 takes for a damaged one.
"""

import logging
import zlib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, override

from msgspec.structs import replace

from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.damage import DamagedRecordError, LostRecord, RecordLostError
from ledgermq.broker.log.history import ArchiveReadError
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.pending_appends import awaited
from ledgermq.broker.log.reader import Dispatched, RecordSource
from ledgermq.broker.log.stored_message import MAX_BODY_AT
from ledgermq.broker.retention.parcels.catalog import PARCEL_QUEUE, Catalog, LogView
from ledgermq.broker.retention.parcels.format import Directory, Table
from ledgermq.broker.retention.parcels.pieces import Parcel, Piece, gaps, insert, within
from ledgermq.dledger.disk import Disk, replace_file

from .lost_records import LostRecords
from .salvage import Salvaged, intact_runs

log = logging.getLogger(__name__)

_HOLE_NOTE: Final = b"the queues of this log may have holes"


class StandaloneCatalog(Catalog):
    """A master gives damaged messages up, and a slave refuses to read them."""

    def __init__(
        self,
        source: RecordSource,
        dispatched: Dispatched,
        view: LogView,
        marker: Path,
        disk: Disk,
        losses: LostRecords | None,
    ) -> None:
        """`marker` is the empty file; a slave has no `losses`."""
        super().__init__(source, dispatched, view)
        self._marker, self._disk = marker, disk
        self._losses = losses
        self.has_damage = self._is_marked = disk.exists(marker)
        self._note_pos = -1
        # The rebuilt tables, by the positions of their pieces.
        self._salvaged: dict[int, Table] = {}

    # --- holes --------------------------------------------------------------------------------

    def allow_holes(self) -> None:
        """Serve the carried messages before a hole too, from now on."""
        self.has_damage = True
        if not self._is_marked:
            with suppress(OSError):  # the hole note has the same effect, and tries again
                replace_file(self._disk, self._marker, b"")
                self._is_marked = True

    async def keep_note(self, node: BrokerNode, pos: int) -> None:
        """Make sure that a master's log has a hole note when it begins at `pos`, if it needs one.

        Raises:
            PeerError: the note is not stored.
        """
        await self.scan()
        if self._losses and self.has_damage and self._note_pos < pos and self.queues():
            now_ms, (done, on_done) = node.records.store_ms(), awaited()
            note = OutgoingRecord(*PARCEL_QUEUE, _HOLE_NOTE, b"", 0, 0, now_ms, bytes(8))
            with node.reserve():
                node.append_all([note], on_done, is_send=False)
            await done
            await self.scan()

    # --- damage -------------------------------------------------------------------------------

    @override
    async def _without_directory(self, parcel: Parcel, cause: Exception) -> Directory:
        data = await self._read_twice(parcel.pos, parcel.size)
        if _HOLE_NOTE in data[: MAX_BODY_AT + len(_HOLE_NOTE)]:
            self._note_pos = parcel.pos
            self.allow_holes()
            return Directory(0, [])
        if not isinstance(error := await self._damaged(parcel, cause), DamagedRecordError):
            raise error from cause
        runs = await self._salvage(parcel.pos + 1, data[1:])  # without the parcel's own record
        self.allow_holes()
        if self._losses:
            intact = sum(one.run.number for one in runs)
            self._losses.lose_directory(PARCEL_QUEUE, parcel.pos, intact)
        return Directory(0, [(one.run, one.at) for one in runs])

    @override
    async def table(self, piece: Piece) -> Table:
        if (table := self._salvaged.get(piece.pos)) and len(table.units) == piece.run.number:
            return table
        try:
            return await super().table(piece)
        except DamagedRecordError as e:
            runs = await self._salvage(piece.pos, await self._read_twice(piece.pos, piece.run.size))
            intact = _pieces_in(piece, runs)
            if [one.run.number for one in intact] == [piece.run.number]:
                log.warning("the table of a parcel is rebuilt from its records: %s", e.remark)
                return self._salvaged[piece.pos]
            lost = (n for gap in gaps(intact, piece.start, piece.stop) for n in gap)
            # The places of these records are unknown, so each offset stands for a byte of the run.
            places = [LostRecord(n, piece.pos + n - piece.run.first, None) for n in lost]
            raise self._give_up(piece, places, intact, e) from e

    @override
    async def records(self, piece: Piece, offsets: Sequence[int]) -> list[bytes]:
        table = await self.table(piece)
        try:
            return await super().records(piece, offsets)
        except DamagedRecordError as e:
            data, lost = await self._read_twice(piece.pos, piece.run.size), []
            for offset in offsets:
                n = offset - piece.run.first
                start, end = table.starts[n : n + 2]
                if zlib.crc32(data[start:end]) != table.crcs[n]:
                    first_pos = table.units[n].physical_offset
                    lost.append(LostRecord(offset, piece.pos + start, first_pos))
            if not lost:
                raise ArchiveReadError("the log changed while it was read; try again") from e
            raise self._give_up(piece, lost, [], e) from e

    def _give_up(
        self, piece: Piece, lost: list[LostRecord], intact: list[Piece], error: DamagedRecordError
    ) -> DamagedRecordError:
        """Take lost messages out of a piece, and put salvaged ones in; return the read's error."""
        key = piece.run.topic, piece.run.queue_id
        if self._losses is None:
            return error
        # A newer copy, a removal or a deletion may have replaced the piece during the reads.
        pieces = [*self.pieces(key)]
        own = [p for p in pieces if p.pos == piece.pos]
        for new in (new for old in own for new in within(intact, old.start, old.stop)):
            insert(pieces, new)
        lost = [one for one in lost if any(p.start <= one.offset < p.stop for p in own)]
        for offset, _, _ in lost:
            pieces = [*within(pieces, 0, offset), *within(pieces, offset + 1, pieces[-1].stop)]
        if own:
            self._queues[key].pieces, self._queues[key].reached = pieces, (-1, -1)
            # While the log has the original, the next carry copies that one again.
            local = self._dispatched.queues.get(*key).min_offset
            self._losses.lose(key, [one for one in lost if one.offset < local])
        return RecordLostError(error.remark)

    async def _salvage(self, pos: int, data: bytes) -> list[Salvaged]:
        """Return the intact runs in the log's bytes from a position on, and keep their tables."""
        found = await self._dispatched.queues.in_thread(intact_runs, data)
        runs, begin_pos = [one._replace(at=pos + one.at) for one in found], self._view.begin_pos()
        kept = {at: table for at, table in self._salvaged.items() if at >= begin_pos}
        self._salvaged = kept | {one.at: one.table for one in runs}
        return runs

    async def _read_twice(self, pos: int, size: int) -> bytes:
        """Return bytes that prove damage: a short read or a single mismatch does not."""
        data = await self.source.read_at(pos, size)
        if len(data) != size or data != await self.source.read_at(pos, size):
            raise ArchiveReadError(f"the parcel at byte {pos} of the log cannot be read; try again")
        return data


def _pieces_in(piece: Piece, runs: list[Salvaged]) -> list[Piece]:
    """Return those of the salvaged runs as pieces that can be parts of a damaged one's run."""
    whole, pieces = piece.run, list[Piece]()
    for run, at, _ in runs:
        is_inside = whole.first_pos <= run.first_pos <= run.last_pos <= whole.last_pos
        if is_inside and (run.topic, run.queue_id) == (whole.topic, whole.queue_id):
            stop = run.first + run.number
            insert(pieces, replace(piece, start=run.first, stop=stop, run=run, pos=at))
    return pieces
