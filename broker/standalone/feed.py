"""Feeds the records of a standalone commitlog to the key index."""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Executor
from typing import override

from ledgermq.broker.key_index.index_view import Feed, KeyChunk, Records
from ledgermq.broker.key_index.record_keys import read_record_keys
from ledgermq.compiled import IS_COMPILED

from . import scan
from .commit_log import CommitLog

log = logging.getLogger(__name__)

_KEYS_BYTES = 256 << 10
# More than a damaged record and the next one.
_LOOK_AHEAD_BYTES = 16 << 20


class StandaloneFeed(Feed):
    """The records that are dispatched."""

    def __init__(
        self, commit_log: CommitLog, threads: Executor, *, applied: Callable[[], int]
    ) -> None:
        """Read the log up to the byte that `applied` returns."""
        self._log = commit_log
        self._threads = threads
        self._applied = applied

    @property
    @override
    def begin_pos(self) -> int:
        return self._log.begin_pos

    @override
    def recent_keys(self, pos: int) -> KeyChunk | None:
        left = self._applied() - pos
        if not IS_COMPILED or left <= 0:
            return None
        data = self._log.cached(pos, min(_KEYS_BYTES, left))
        found = read_record_keys(data, pos) if data is not None else None
        return KeyChunk(*found) if found is not None else None

    @override
    async def records(self, pos: int, end: int) -> tuple[Records, int]:
        pos, end = max(pos, self._log.begin_pos), min(end, self._applied())
        if pos >= end:
            return Records(), pos
        data = self._log.cached(pos, scan.CHUNK_BYTES)
        if data is None:
            loop = asyncio.get_running_loop()
            data = await loop.run_in_executor(self._threads, self._log.read_records, pos)
        if scan.is_blank(data):
            return Records(), scan.next_file(pos, self._log.segment_bytes)
        places = [(pos + at, at, at + size) for at, size in scan.walk(data, pos)]
        places = [place for place in places if place[0] < end]
        if not places and data:
            return Records(), await self._after_damage(pos)
        return Records(data, places), pos + places[-1][2] if places else pos

    async def _after_damage(self, pos: int) -> int:
        """Position of the next record after one whose first bytes are damaged."""
        loop, size = asyncio.get_running_loop(), self._log.segment_bytes

        def look() -> int:
            found = scan.find_intact(self._log.read(pos, _LOOK_AHEAD_BYTES), pos, size)
            return scan.next_file(pos, size) if found is None else found

        following = await loop.run_in_executor(self._threads, look)
        log.warning("no record begins at byte %d: no key is indexed up to %d", pos, following)
        return following
