"""Feeds the records of a group's log to the key index."""

import struct
from collections.abc import Callable
from typing import override

from ledgermq.broker.key_index.index_view import Feed, KeyChunk, Records
from ledgermq.broker.key_index.record_keys import ITERATION_BYTES, RecordKeys, read_entry_keys
from ledgermq.dledger.ids import Standing
from ledgermq.dledger.server import LogServer
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry_batch import EntryBatch

_CHUNK_BYTES = 512 << 10
_KEYS_BYTES = 256 << 10
# Size and position of an entry.
_PLACE = struct.Struct(">4xi16xq")


class GroupFeed(Feed):
    """The entries that are dispatched."""

    def __init__(self, log_server: LogServer, *, applied: Callable[[], int]) -> None:
        """Read one member's log up to the index that `applied` returns."""
        self._log = log_server
        self._applied = applied
        # Where the last chunk ended: a physical offset, and the log index of the entry there.
        self._pos = -1
        self._index = 0

    @property
    @override
    def begin_pos(self) -> int:
        return self._log.begin.pos + entry.HEADER_BYTES

    @property
    @override
    def is_filling(self) -> bool:
        return self._log.core.standing is not Standing.MEMBER

    @override
    async def records(self, pos: int, end: int) -> tuple[Records, int]:
        data = await self._read(pos, _CHUNK_BYTES)
        return self._cut(data, end) if data else (Records(), pos)

    @override
    async def keys(self, pos: int, end: int) -> KeyChunk:
        data = await self._read(pos, _KEYS_BYTES)
        return self._keys_in(data) if data else KeyChunk(RecordKeys(b"", []), -1, pos)

    @override
    def recent_keys(self, pos: int) -> KeyChunk | None:
        last = self._applied()
        if not self._is_at(pos) or self._index > last:
            return None
        found = self._log.cached_parts(self._index, last, ITERATION_BYTES)
        return self._keys_in(*found[0]) if found else None

    def _is_at(self, pos: int) -> bool:
        """Whether `_index` is the index of the entry at `pos`."""
        return pos == self._pos and self._index >= self._log.begin.index

    async def _read(self, pos: int, max_bytes: int) -> bytes:
        if not self._is_at(pos):
            self._index = await self._index_at(pos)
            self._pos = pos
        first, last = self._index, self._applied()
        if first > last:
            return b""
        found = self._log.cached_entries(first, last, max_bytes)
        return (found or await self._log.read_entries(first, last, max_bytes))[0]

    def _keys_in(self, *batches: bytes) -> KeyChunk:
        newest = EntryBatch(batches[-1])[-1][1]
        offset = newest.pos + entry.HEADER_BYTES
        self._index, self._pos = newest.log_index + 1, offset + newest.size
        return KeyChunk(read_entry_keys(*batches), offset, self._pos)

    def _cut(self, data: bytes, end: int) -> tuple[Records, int]:
        """The records of these entries that begin below `end`."""
        places: list[tuple[int, int, int]] = []
        head_bytes, unpack = entry.HEADER_BYTES, _PLACE.unpack_from
        at = 0
        while at < len(data):
            size, pos = unpack(data, at)
            offset = pos + head_bytes
            if offset >= end:
                break
            places.append((offset, at + head_bytes, at + size))
            at += size
            self._pos = offset + size
        self._index += len(places)
        return Records(data, places), self._pos

    async def _index_at(self, pos: int) -> int:
        """Log index of the first entry whose record begins at `pos` or above."""
        low, high = self._log.begin.index, self._applied() + 1
        while low < high:
            middle = (low + high) // 2
            data = await self._log.read_entry(middle)
            if data is None or entry.decode(data).pos + entry.HEADER_BYTES < pos:
                low = middle + 1
            else:
                high = middle
        return low
