"""Builds a piece from entries of the log, and reads its data objects. No I/O."""

from bisect import bisect_right
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from ledgermq.base.checksum import crc32
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.entry import Buffer

from .format import (
    Block,
    DataObject,
    Directory,
    Encoded,
    Page,
    Span,
    damaged,
    encode_directory,
    span_name,
)
from .names import Kind
from .sorting import ROW, SortedObject

_PAGE_BYTES: Final = 1024 * ROW.size


class Piece(NamedTuple):
    """A piece to upload: first `objects`, then `encoded`, its directory."""

    directory: Directory
    objects: list[Encoded]
    encoded: Encoded


def build_piece(generation: str, previous: str, span: Span, contents: list[SortedObject]) -> Piece:
    """Name and describe the sorted entries of `span`; for `previous` see `Directory`."""
    described, objects = [], []
    for hours, blocks, data in contents:
        pages = _pages(data, blocks[-1].at + blocks[-1].size, span.pos)
        crc = crc32(msgspec.msgpack.encode((blocks, pages)))
        name = str(span_name(generation, Kind.DATA, span, hours, crc))
        described.append(DataObject(name, hours, len(data), blocks, pages))
        objects.append(Encoded(name, data))
    directory = Directory(span, previous, described)
    return Piece(directory, objects, encode_directory(generation, directory))


def _pages(data: memoryview, table_at: int, pos: int) -> list[Page]:
    parts = ((at, data[at : at + _PAGE_BYTES]) for at in range(table_at, len(data), _PAGE_BYTES))
    return [Page(pos + ROW.unpack_from(part)[0], at, len(part), crc32(part)) for at, part in parts]


def checked(name: str, part: Block | Page, data: Buffer, data_at: int = 0) -> memoryview:
    """Return the bytes of a block or page; `data` is the object `name` from byte `data_at` on.

    Raises:
        DamagedObjectError: they are not what was written.
    """
    view = memoryview(data)[part.at - data_at : part.at - data_at + part.size]
    if len(view) != part.size or crc32(view) != part.crc:
        raise damaged(name, f"the checksum of its {part.size} bytes at {part.at} differs")
    return view


def page_of(described: DataObject, pos: int) -> Page | None:
    """Return the only page that can list an entry at log position `pos`."""
    after = bisect_right(described.pages, pos, key=lambda page: page.first_pos)
    return described.pages[after - 1] if after else None


def find_position(span: Span, page: Buffer, pos: int) -> int | None:
    """Return the byte in the data object of the entry at log position `pos`, by a checked page.

    A record's physical offset is `entry.HEADER_BYTES` after the position of its entry.
    """
    return next((at for start, at in ROW.iter_unpack(page) if span.pos + start == pos), None)


def block_at(described: DataObject, at: int) -> Block:
    """Return the block that holds byte `at` of a data object."""
    return described.blocks[bisect_right(described.blocks, at, key=lambda block: block.at) - 1]


def check_object(described: DataObject, data: Buffer) -> None:
    """Check every byte of a data object.

    Raises:
        DamagedObjectError: it is not what was written.
    """
    if len(data) != described.size:
        raise damaged(described.name, f"it has {len(data)} bytes instead of {described.size}")
    parts: list[Block | Page] = [*described.blocks, *described.pages]
    for part in parts:
        checked(described.name, part, data)


def join_piece(directory: Directory, objects: Mapping[str, Buffer]) -> bytearray:
    """Return a piece's entries as they were in the log; `objects` has all its data, by name.

    Raises:
        DamagedObjectError: an object is not what was written.
    """
    span = directory.span
    entries = bytearray(span.end_pos - span.pos)
    for described in directory.objects:
        data = memoryview(objects[described.name])
        check_object(described, data)
        for at, header in entry.walk(data[: described.pages[0].at]):
            start = header.pos - span.pos
            entries[start : start + header.size] = data[at : at + header.size]
    return entries
