"""Reads single topics from the log of one generation, without a broker and without a store.

It downloads only directories and the blocks that it needs, and holds one piece at a time.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from itertools import groupby
from typing import NamedTuple, Self

from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry import Buffer

from .format import Block, Manifest
from .generations import ArchiveReader
from .names import Kind, Name, parse_name
from .piece_memory import PieceMemory
from .pieces import checked
from .sorting import sort_entries
from .store import MissingError

# A running group replaces its tails by pieces; a read follows this many replacements.
_REPLACEMENTS = 3


class Extent(NamedTuple):
    """A range of entries, `first` to `last`, and the piece or tail that stores them."""

    name: Name
    first: int
    last: int


class Located(NamedTuple):
    """A block, the data object that has it, and that object's content if it is in memory."""

    block: Block
    name: str
    data: Buffer | None = None


class Contents(NamedTuple):
    """The blocks of one topic in an extent, each queue's in log order.

    Attributes:
        blocks: they may have entries outside the extent, too.
        hours: the retention class of their data object.
        previous: the directory before the extent's own; None for a tail.
        is_first: the archive begins here.
    """

    blocks: list[Located]
    hours: int = 0
    previous: Name | None = None
    is_first: bool = False


class Record(NamedTuple):
    """The record of an entry."""

    log_index: int
    term: int
    data: bytes


def extents_of(parts: Iterable[Name], first: int = 0) -> list[Extent]:
    """Cover the log from index `first` with extents that do not overlap, in log order."""
    found = []
    for part in sorted(parts, key=lambda p: (p.first_index, -p.last_index, p.kind is Kind.TAIL)):
        if part.last_index >= first:
            found.append(Extent(part, max(first, part.first_index), part.last_index))
            first = part.last_index + 1
    return found


class ArchivedLog:
    """A generation with its ancestors. The methods raise what those of `ArchiveReader` raise.

    Attributes:
        snapshots: the generation's own, newest first.
        extents: as of `open`; a hole between two of them is a gap, or a lost directory.
    """

    def __init__(
        self, archive: ArchiveReader, manifest: Manifest, snapshots: list[Name], parts: list[Name]
    ) -> None:
        self.archive = archive
        self.generation = manifest.generation
        self.snapshots = sorted(snapshots, key=lambda name: name.last_index, reverse=True)
        self.extents = extents_of(parts)
        self._manifest = manifest

    @classmethod
    async def open(cls, archive: ArchiveReader, generation: str) -> Self:
        """List the objects of a generation."""
        manifest = await archive.manifest(generation)
        snapshots = await archive.names(generation, Kind.SNAPSHOT)
        return cls(archive, manifest, snapshots, await archive.parts(manifest, 0))

    async def contents(self, extent: Extent, topic: str) -> Contents:
        """Return where the entries of a topic are."""
        return await self._from_part(extent, lambda name: self._contents(name, topic))

    async def entries(self, extent: Extent) -> Buffer:
        """Return the entries of an extent, and perhaps their neighbours."""
        return (await self._from_part(extent, self.archive.entries)).entries

    async def _from_part[T](self, extent: Extent, read: Callable[[Name], Awaitable[T]]) -> T:
        name = extent.name
        for _ in range(_REPLACEMENTS):
            try:
                return await read(name)
            except MissingError:
                if (other := await self._replacement(extent, name)) is None:
                    raise
                name = other
        return await read(name)

    async def _replacement(self, extent: Extent, missing: Name) -> Name | None:
        parts = await self.archive.parts(self._manifest, 0)
        others = (p for p in parts if p != missing and p.first_index <= extent.first)
        return next((p for p in others if p.last_index >= extent.last), None)

    async def _contents(self, name: Name, topic: str) -> Contents:
        if name.kind is Kind.TAIL:
            tail = await self.archive.entries(name)
            [(_, blocks, data)] = sort_entries([tail.entries], lambda _: 0, PieceMemory())
            is_first = (
                not self._manifest.previous and name.first_index <= self._manifest.first_index
            )
            own = [Located(block, str(name), data) for block in blocks if block.topic == topic]
            return Contents(own, is_first=is_first)
        directory = await self.archive.directory(name)
        found = [(data, b) for data in directory.objects for b in data.blocks if b.topic == topic]
        return Contents(
            [Located(block, data.name) for data, block in found],
            found[0][0].hours if found else 0,
            parse_name(directory.previous),
            not directory.previous,
        )

    async def read(self, blocks: Iterable[Located]) -> list[tuple[Block, memoryview]]:
        """Return the checked entries of blocks, with one request for each data object."""
        found = []
        for name, group in groupby(blocks, key=lambda located: located.name):
            own = list(group)
            data, start = own[0].data, 0
            if data is None:
                start = min(located.block.at for located in own)
                end = max(located.block.at + located.block.size for located in own)
                data = await self.archive.get_range(name, start, end)
            found += [(block, checked(name, block, data, start)) for block, _, _ in own]
        return found

    async def records(
        self, extent: Extent, topic: str, may_have: Callable[[bytes], bool] = bool
    ) -> AsyncIterator[Record]:
        """Yield a topic's records in an extent, from the blocks that pass `may_have`."""
        for _, data in await self.read((await self.contents(extent, topic)).blocks):
            if may_have(bytes(data)):
                for record in records_in(data):
                    if extent.first <= record.log_index <= extent.last:
                        yield record


def records_in(entries: memoryview) -> list[Record]:
    """Return the records of whole entries."""
    return [
        Record(h.log_index, h.term, bytes(entries[at + entry.HEADER_BYTES : at + h.size]))
        for at, h in entry.walk(entries)
    ]
