"""Finds runs in the catalog and downloads them, within a time limit.

Invariant: a lookup passes over a message only if the replicated state shows that it has expired or
fell into a gap. While the catalog has a hole where the message may be, the lookup waits or fails.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from ledgermq.base import budget
from ledgermq.broker.log.history import ArchiveReadError, ArchiveSlowError
from ledgermq.broker.queues.tags_codes import TagsCodes
from ledgermq.broker.state.archive_state import ArchiveState
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.server import LogServer
from ledgermq.remoting.request_tasks import not_running

from .catalog import Catalog, Piece, Query, Run
from .catalog_keeper import CatalogKeeper
from .coverage import Hole
from .downloads import Downloads, Key
from .expiry_rules import is_readable
from .format import Block, Page, decode_directory
from .pieces import block_at, checked, find_position, page_of
from .runs import RunMessages
from .store import ObjectStore

# Clients wait 3 s for most responses.
WAIT_S: Final = 2.0
_MAX_WAITING: Final = 1024


class Lookup:
    """Call the awaitable methods within `limited`; they raise `ArchiveReadError`."""

    def __init__(
        self, store: ObjectStore, metadata: Metadata, log: LogServer, catalog_path: Path
    ) -> None:
        self._store = store
        self._keeper = CatalogKeeper(store, metadata, catalog_path, log.host)
        self._metadata = metadata
        self._log = log
        self._downloads = Downloads()
        self._codes = TagsCodes()
        self._waiting = 0
        self._was_rebuilt = False

    @property
    def head(self) -> ArchiveState:
        """The replicated state of the archive."""
        assert self._metadata.archive is not None
        return self._metadata.archive

    def start(self) -> None:
        """Start to keep the catalog up to date."""
        self._keeper.start()

    async def close(self) -> None:
        """Cancel the downloads, and close the catalog."""
        await self._downloads.close()
        await self._keeper.close()

    @asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Limit the time of a request's lookups; its connection serves others meanwhile."""
        if self._waiting >= _MAX_WAITING:
            raise ArchiveSlowError(f"{_MAX_WAITING} requests wait for the archive; try again")
        self._waiting += 1
        try:
            async with not_running(), asyncio.timeout(WAIT_S):
                yield
        except TimeoutError:
            raise ArchiveSlowError(
                f"old messages are still being read from the archive {self._store.place} after"
                f" {WAIT_S:g} s; try again"
            ) from None
        finally:
            self._waiting -= 1

    # --- the catalog --------------------------------------------------------------------------

    def query(self, topic: str, queue_id: int, offset: int) -> Query:
        """Return the query for the present topic's messages from `offset` on."""
        created = self._metadata.creation_index(topic)
        from_index = self.head.next_index if created is None else created
        return Query(topic, queue_id, from_index, self.head.next_index, offset)

    async def known_runs(self, query: Query) -> list[Run]:
        """Return the matching runs that the catalog has now; it may lack some."""
        return (await self._ask(lambda catalog: catalog.runs(query)))[0] or []

    async def runs(self, query: Query) -> list[Run]:
        """Return matching runs; the archive has no earlier one below the local log."""
        while True:
            runs, holes = await self._ask(lambda catalog: catalog.runs(query))
            holes = [hole for hole in holes if _may_hide(hole, query, runs[0] if runs else None)]
            if not holes:
                return runs or []
            await self._wait_for(holes)

    async def _piece_at(self, pos: int) -> Piece | None:
        while True:
            piece, holes = await self._ask(lambda catalog: catalog.piece_at(pos))
            holes = [hole for hole in holes if hole.end_pos > pos]
            if piece is not None or not holes:
                return piece
            await self._wait_for(holes)

    async def _ask[T](self, question: Callable[[Catalog], T]) -> tuple[T | None, list[Hole]]:
        """Return a result of the catalog, and the holes that it had below the local log."""
        head = self.head
        # Queues are trimmed before the log's files are removed.
        local_index = max(self._log.begin.index, self._metadata.log_begin)
        if head.next_index < local_index and not head.is_stopped:
            raise ArchiveReadError("this node does not know yet where the archive ends; try again")
        found, stored = await self._keeper.call(lambda c: (question(c), c.coverage))
        coverage = stored.up_to(head).without_expired(self._metadata.expiry.begin_pos)
        holes = [hole for hole in coverage.holes if hole.first_index < local_index]
        return found if stored.generation == head.generation else None, holes

    async def _wait_for(self, holes: list[Hole]) -> None:
        await self._keeper.advanced()
        for name in ("", *(hole.directory for hole in holes)):
            if problem := self._keeper.problems.get(name):
                raise ArchiveReadError(f"old messages cannot be looked up: {problem}")

    async def report_missing(self, query: Query) -> NoReturn:
        """Fail a request because the catalog has lost a row; rebuild the catalog, but only once."""
        if not self._was_rebuilt:
            self._was_rebuilt = True
            await self._keeper.reset()
        raise ArchiveReadError(
            f"the archive's catalog lacks message {query.offset} of {query.topic}/{query.queue_id},"
            " although the archive has no gap. The catalog is rebuilt once; try again"
        )

    # --- the objects --------------------------------------------------------------------------

    async def messages(self, run: Run, offset: int) -> RunMessages:
        """Return the checked messages of a run, or only of its block with `offset`.

        Only a reader at the start of a run downloads all of it. Otherwise readers whose runs do not
        fit into the cache together would download a whole run for each pull.
        """
        if offset != run.offsets.start and _key(run) not in self._downloads:
            run = run.block_of(offset)
        return await self._downloads.get(_key(run), partial(self._download, run))

    def prefetch(self, run: Run) -> None:
        """Start to download a run that a consumer will need soon."""
        self._downloads.prefetch(_key(run), partial(self._download, run))

    async def _download(self, run: Run) -> RunMessages:
        span = run.byte_range
        data = await self._store.get_range(run.object_name, span.start, span.stop)
        messages = RunMessages(run, data)
        for block in run.blocks:
            messages.add(block, self._codes)
            await budget.pause()
        return messages

    async def locate(self, pos: int) -> tuple[Block, int] | None:
        """Return the readable block with the entry at a log position, and the entry's byte."""
        piece = await self._piece_at(pos)
        if piece is None:
            return None
        name = piece.directory
        data = await self._downloads.get((name, None), partial(self._download_directory, name))
        directory = decode_directory(name, data)
        for described in directory.objects:
            page = page_of(described, pos)
            if page is None or not any(is_readable(self._metadata, b) for b in described.blocks):
                continue  # an object without a readable block may be deleted
            key = described.name, range(page.at, page.at + page.size)
            rows = await self._downloads.get(key, partial(self._download_page, key[0], page))
            if (at := find_position(directory.span, rows, pos)) is not None:
                block = block_at(described, at)
                return (block, at) if is_readable(self._metadata, block) else None
        return None

    async def _download_directory(self, name: str) -> bytes:
        data = await self._store.get(name)
        decode_directory(name, data)  # a damaged one must not be cached
        return data

    async def _download_page(self, name: str, page: Page) -> bytes:
        data = await self._store.get_range(name, page.at, page.at + page.size)
        return bytes(checked(name, page, data, page.at))


def _key(run: Run) -> Key:
    return run.object_name, run.byte_range


def _may_hide(hole: Hole, query: Query, found: Run | None) -> bool:
    """Whether a hole may have a run that matches a query, and precedes the run found."""
    name = hole.name
    if found is not None and (
        query.offset in found.offsets or hole.first_index > found.blocks[0].first_index
    ):
        return False
    if found is not None and found.blocks[0].first_ms < query.store_ms:
        return False  # store times never fall
    return name.last_index >= query.from_index and name.detail >= query.store_ms
