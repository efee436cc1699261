"""The messages of one topic in archived parcels; they stand in for those of a gap."""

from collections import defaultdict
from contextlib import suppress

from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.stored_message import read_stored
from ledgermq.broker.retention.parcels.format import decode_directory, decode_table
from ledgermq.broker.retention.parcels.pieces import Parcel, Piece, insert, reach, within
from ledgermq.remoting.names import PARCEL_TOPIC

from .archived_log import Extent
from .past_state import PastState
from .store import MissingError


class PastParcels:
    """Call `find` first. A piece's `pos` is its run's start in the body of its parcel."""

    def __init__(self, state: PastState, topic: str) -> None:
        self._state = state
        self._topic = topic
        self._pieces = defaultdict[int, list[Piece]](list)
        # The extent of each parcel, and the bodies in the extent that was read last; by log index.
        self._extents: dict[int, Extent] = {}
        self._bodies: dict[int, bytes] = {}

    async def find(self, since_ms: int) -> None:
        """Read the directories, and note the runs that do not end before a time."""
        state = self._state
        created = state.metadata.creation_index(self._topic) or 0
        for extent in state.log.extents if state.metadata.has_parcels else ():
            first, last = max(extent.first, created), min(extent.last, state.index)
            if first <= last and extent.name.detail >= since_ms:
                with suppress(MissingError):  # the caller reports the messages that it then lacks
                    await self._add(Extent(extent.name, first, last), since_ms)

    async def _add(self, extent: Extent, since_ms: int) -> None:
        await self._load(extent)
        for index, body in self._bodies.items():
            for run, at in decode_directory(body).runs:
                if run.topic == self._topic and run.last_ms >= since_ms:
                    self._extents[index] = extent
                    parcel, stop = Parcel(0, 0, len(body), index), run.first + run.number
                    insert(self._pieces[run.queue_id], Piece(run.first, stop, run, at, parcel))

    async def _load(self, extent: Extent) -> None:
        records = self._state.log.records(extent, PARCEL_TOPIC)
        self._bodies = {index: read_stored(data).body async for index, _, data in records}

    def reach(self, queue_id: int, offset: int) -> int:
        """Return the lowest offset from which the parcels lead up to `offset`."""
        return reach(self._pieces[queue_id], offset)

    async def read(self, queue_id: int, offsets: range) -> list[OutgoingRecord]:
        """Return the first messages of these offsets; none if no parcel has the very first."""
        piece = next(within(self._pieces[queue_id], offsets.start, offsets.stop), None)
        if piece is None or piece.start != offsets.start:
            return []
        if (index := piece.parcel.stamp) not in self._bodies:
            await self._load(self._extents[index])
        run, data = piece.run, self._bodies[index][piece.pos : piece.pos + piece.run.size]
        table = decode_table(run, data[: run.table_bytes])
        indexes = range(piece.start - run.first, piece.stop - run.first)
        return list(map(read_stored, table.records(data[table.starts[indexes[0]] :], indexes)))
