"""Sorts the entries of a piece by queue. No I/O."""

import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ledgermq.broker.queues.tags_codes import is_queued
from ledgermq.dledger.store import entry
from ledgermq.remoting.checksum import crc32
from ledgermq.remoting.message.record import peek_record

from .format import Block

# A block takes no further entry once it has this size.
BLOCK_BYTES: Final = 128 << 10
# A row of the position table: an entry's byte in the piece's span, and in the data object.
ROW: Final = struct.Struct(">II")


class _Entry(NamedTuple):
    at: int
    size: int
    log_index: int
    queue_offset: int
    store_ms: int


def sort_entries(
    data: bytes, hours_of: Callable[[str], int]
) -> list[tuple[int, list[Block], bytes]]:
    """Return class, blocks and content of each data object for the whole entries in `data`."""
    queues: dict[tuple[str, int], list[_Entry]] = {}
    for at, header in entry.walk(data):
        peek = peek_record(data, at + entry.HEADER_BYTES)
        key = (peek.topic.decode(), peek.queue_id) if is_queued(peek.sys_flag) else ("", 0)
        offset = peek.queue_offset if key[0] else 0
        found = _Entry(at, header.size, header.log_index, offset, peek.store_timestamp_ms)
        queues.setdefault(key, []).append(found)
    classes: dict[int, dict[tuple[str, int], list[_Entry]]] = {}
    for key in sorted(queues):
        classes.setdefault(hours_of(key[0]) if key[0] else 0, {})[key] = queues[key]
    return [(hours, *_fill(memoryview(data), classes[hours])) for hours in sorted(classes)]


def _fill(
    data: memoryview, queues: dict[tuple[str, int], list[_Entry]]
) -> tuple[list[Block], bytes]:
    blocks, parts, rows, size = [], [], [], 0
    for (topic, queue_id), entries in queues.items():
        for run in _runs(entries, is_queue=bool(topic)):
            first, at, crc = run[0], size, 0
            for e in run:
                rows.append((e.at, size))
                parts.append(data[e.at : e.at + e.size])
                crc, size = crc32(parts[-1], crc), size + e.size
            place = (topic, queue_id, first.queue_offset, len(run), first.log_index)
            blocks.append(Block(*place, first.store_ms, run[-1].store_ms, at, size - at, crc))
    return blocks, b"".join([*parts, *(ROW.pack(*row) for row in sorted(rows))])


def _runs(entries: list[_Entry], *, is_queue: bool) -> Iterator[list[_Entry]]:
    """Split a queue into blocks. The offsets of a topic that was created again restart at 0."""
    run: list[_Entry] = []
    size = 0
    for e in entries:
        breaks = is_queue and run and e.queue_offset != run[-1].queue_offset + 1
        if breaks or size >= BLOCK_BYTES:
            yield run
            run, size = [], 0
        run.append(e)
        size += e.size
    yield run
