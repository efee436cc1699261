"""Sorts the entries of a piece by queue. No I/O.

The entries are read twice, in chunks: first to measure the blocks, then to fill them. So only the
result is in memory as a whole, and no step holds the GIL for long.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import astuple, dataclass
from itertools import accumulate, groupby
from typing import Final, NamedTuple

from ledgermq.base.checksum import crc32
from ledgermq.broker.queues.tags_codes import is_queued
from ledgermq.compiled import twin_in
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry import Buffer
from ledgermq.remoting.message.record import peek_record

from .format import Block
from .piece_memory import PieceMemory

# A block takes no further entry once it has this size.
BLOCK_BYTES: Final = 128 << 10
# A row of the position table: an entry's byte in the piece's span, and in the data object.
ROW: Final = struct.Struct(">II")
# The fields of a `Block` before `at`, and its size.
Measured = tuple[str, int, int, int, int, int, int, int]


class SortedObject(NamedTuple):
    """A data object: its class, its blocks, and its content with the position table."""

    hours: int
    blocks: list[Block]
    data: memoryview


def sort_entries(
    chunks: Iterable[Buffer], hours_of: Callable[[str], int], memory: PieceMemory
) -> list[SortedObject]:
    """Return the data objects for consecutive entries; `chunks` yields the same ones twice."""
    sorter = EntrySorter(BLOCK_BYTES)
    for chunk in chunks:
        sorter.measure(chunk)
    measured = sorter.blocks()
    hours = {topic: hours_of(topic) if topic else 0 for topic in {block[0] for block in measured}}
    order = sorted((hours[block[0]], block[0], block[1], n) for n, block in enumerate(measured))
    classes = {h: [row[3] for row in rows] for h, rows in groupby(order, key=lambda row: row[0])}
    contents = sorter.allocate(list(classes.values()), memory.take)
    for chunk in chunks:
        sorter.fill(chunk)
    places = sorter.finish()
    return [
        SortedObject(h, [Block(*measured[n][:7], *places[n]) for n in numbers], data)
        for (h, numbers), data in zip(classes.items(), contents, strict=True)
    ]


@dataclass(slots=True)
class _Measure:
    topic: str
    queue_id: int
    first_offset: int
    count: int
    first_index: int
    first_ms: int
    last_ms: int
    size: int


@dataclass(slots=True)
class _Target:
    data: memoryview
    rows: Iterator[int]
    at: int
    size: int = 0
    crc: int = 0


@twin_in("_sorting")
class EntrySorter:
    """Call `measure` for each chunk, `allocate`, `fill` for each chunk, and `finish`."""

    def __init__(self, block_bytes: int) -> None:
        self._block_bytes = block_bytes
        self._blocks: list[_Measure] = []
        # Topic and queue id -> number of the queue's last block.
        self._open: dict[tuple[str, int], int] = {}
        # The block number of each entry.
        self._numbers: list[int] = []
        self._targets: dict[int, _Target] = {}
        self._filled_entries = self._filled_bytes = 0

    def measure(self, chunk: Buffer) -> None:
        """Assign whole, checked entries to blocks."""
        data = bytes(chunk)
        for at, header in entry.walk(data):
            peek = peek_record(data, at + entry.HEADER_BYTES)
            topic = peek.topic.decode() if is_queued(peek.sys_flag) else ""
            queue_id, offset = (peek.queue_id, peek.queue_offset) if topic else (0, 0)
            number, store_ms = self._open.get((topic, queue_id)), peek.store_timestamp_ms
            if number is None or not self._continues(self._blocks[number], offset):
                number = self._open[topic, queue_id] = len(self._blocks)
                block = _Measure(topic, queue_id, offset, 0, header.log_index, store_ms, 0, 0)
                self._blocks.append(block)
            block = self._blocks[number]
            block.count, block.size = block.count + 1, block.size + header.size
            block.last_ms = store_ms
            self._numbers.append(number)

    def _continues(self, block: _Measure, offset: int) -> bool:
        """The offsets of a topic that was created again restart at 0, in a new block."""
        is_next = not block.topic or offset == block.first_offset + block.count
        return is_next and block.size < self._block_bytes

    def blocks(self) -> list[Measured]:
        """Return the blocks by number."""
        return [astuple(block) for block in self._blocks]

    def allocate(
        self, objects: list[list[int]], take: Callable[[list[int]], list[memoryview]]
    ) -> list[memoryview]:
        """Return a buffer from `take` for each object; it lists its blocks' numbers, in order."""
        blocks = [[self._blocks[number] for number in numbers] for numbers in objects]
        contents = take([sum(b.size + b.count * ROW.size for b in own) for own in blocks])
        for numbers, own, data in zip(objects, blocks, contents, strict=True):
            *starts, table_at = accumulate((block.size for block in own), initial=0)
            rows = iter(range(table_at, len(data), ROW.size))
            for number, at in zip(numbers, starts, strict=True):
                self._targets[number] = _Target(data, rows, at)
        return contents

    def fill(self, chunk: Buffer) -> None:
        """Copy the next entries into their blocks."""
        for at, header in entry.walk(chunk):
            target = self._targets[self._numbers[self._filled_entries]]
            start, data = target.at + target.size, chunk[at : at + header.size]
            target.data[start : start + header.size] = data
            ROW.pack_into(target.data, next(target.rows), self._filled_bytes, start)
            target.size, target.crc = target.size + header.size, crc32(data, target.crc)
            self._filled_entries += 1
            self._filled_bytes += header.size

    def finish(self) -> list[tuple[int, int, int]]:
        """Return `at`, `size` and `crc` of each block."""
        targets = (self._targets[number] for number in range(len(self._blocks)))
        return [(t.at, t.size, t.crc) for t in targets]
