"""Encodes and checks the archive's objects; see docs/reference/archive-format.md. No I/O.

Data objects are in `pieces.py`.
"""

import struct
from typing import Final, NamedTuple

import msgspec

from ledgermq.base.checksum import crc32
from ledgermq.base.errors import LedgerMQError
from ledgermq.dledger.store.entry import Buffer

from .names import Kind, Name, manifest_name, parse_name

VERSION: Final = 1
_MAGIC: Final = b"LMQA"
_ENVELOPE = struct.Struct(">4sHI")  # magic, version, length of the header


class DamagedObjectError(LedgerMQError):
    """An object is damaged, or has an unknown version. No StorageError: the node keeps running."""

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(f"the archive's object {name} {problem}")
        self.name = name


def damaged(name: str, cause: str) -> DamagedObjectError:
    """Return the error for an object whose content is wrong."""
    return DamagedObjectError(name, f"is damaged: {cause}. Put back a copy of it")


class Manifest(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """Describes a generation.

    Attributes:
        version: the version of the format.
        generation: its prefix.
        file_bytes: size of the group's log files.
        first_index: its first entry.
        previous: name of the last directory before it, in an ancestor; "" if there is none.
    """

    version: int = VERSION
    generation: str
    file_bytes: int
    first_index: int
    previous: str


class _Row(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Mark(_Row, frozen=True):
    """Identifies an entry; -1, -1, 0 stands before the log's first entry."""

    index: int
    term: int
    chain: int


class Span(_Row, frozen=True):
    """Consecutive entries of one log file.

    Attributes:
        before: the entry before the first one.
        last: the last entry.
        pos: byte of the log at which the first entry starts.
        end_pos: byte after the last entry.
        first_ms: store time of the first entry, ms since 1970.
        last_ms: store time of the last entry.
    """

    before: Mark
    last: Mark
    pos: int
    end_pos: int
    first_ms: int
    last_ms: int

    @property
    def first_index(self) -> int:
        """Index of the first entry."""
        return self.before.index + 1


class Block(_Row, frozen=True, gc=False):
    """Whole entries of one queue with consecutive offsets: the unit of a checked read.

    Attributes:
        topic: "" for entries that belong to no queue; `queue_id` and `first_offset` are then 0.
        queue_id: the id of the queue.
        first_offset: queue offset of the first entry.
        count: number of entries.
        first_index: index of the first entry. The block belongs to the present topic of its name
            only if this is not below `Metadata.creation_index`.
        first_ms: store time of the first entry, ms since 1970.
        last_ms: store time of the last entry.
        at: first byte in the data object.
        size: bytes.
        crc: the CRC of these bytes.
    """

    topic: str
    queue_id: int
    first_offset: int
    count: int
    first_index: int
    first_ms: int
    last_ms: int
    at: int
    size: int
    crc: int


class Page(_Row, frozen=True, gc=False):
    """A part of a data object's position table; `first_pos` is the log position in its row 0."""

    first_pos: int
    at: int
    size: int
    crc: int


class DataObject(_Row, frozen=True):
    """The entries of a piece whose topics have one retention class.

    Attributes:
        name: the name of the object.
        hours: the class; 0 is the default, and has the entries of no topic too.
        size: bytes.
        blocks: in the order of the object. A queue's blocks are adjacent and in log order.
        pages: they follow the blocks.
    """

    name: str
    hours: int
    size: int
    blocks: list[Block]
    pages: list[Page]


class Directory(_Row, frozen=True):
    """Describes a piece.

    Attributes:
        span: its entries.
        previous: name of the directory before it, perhaps in an ancestor; "" for the first one.
            If that one ends before `span.before`, the archive has a gap.
        objects: by class, ascending.
    """

    span: Span
    previous: str
    objects: list[DataObject]


class Tail(NamedTuple):
    """Entries that are in no piece yet, as they are in the log."""

    span: Span
    entries: Buffer


class SnapshotHead(_Row, frozen=True):
    """Describes a snapshot.

    Attributes:
        last: the last entry applied to it.
        store_ms: latest store time up to that entry, ms since 1970.
        log_begin: first entry that a restore from it needs; the first of a log file.
        log_begin_pos: position of that entry.
    """

    last: Mark
    store_ms: int
    log_begin: int
    log_begin_pos: int


class Encoded(NamedTuple):
    """An object to upload."""

    name: str
    data: bytes | memoryview


def encode_manifest(manifest: Manifest) -> Encoded:
    """Encode a manifest; it is JSON, so that operators can read it."""
    text = msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"
    return Encoded(manifest_name(manifest.generation), text)


class _Versioned(msgspec.Struct):
    version: int


def decode_manifest(name: str, data: Buffer) -> Manifest:
    """Decode a manifest; like each decoder here, it raises `DamagedObjectError`."""
    try:
        _check_version(name, msgspec.json.decode(data, type=_Versioned).version)
        manifest = msgspec.json.decode(data, type=Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        raise damaged(name, str(e)) from e
    if manifest_name(manifest.generation).lower() != name.lower():  # a file system may ignore case
        raise damaged(name, f"it describes {manifest.generation}")
    return manifest


def encode_directory(generation: str, directory: Directory) -> Encoded:
    """Encode a directory."""
    span = directory.span
    return _wrap(span_name(generation, Kind.DIRECTORY, span, span.last_ms), directory)


def decode_directory(name: str, data: Buffer) -> Directory:
    """Decode a directory."""
    return _unwrap(name, data, Directory)[0]


def encode_tail(generation: str, tail: Tail) -> Encoded:
    """Encode a tail."""
    return _wrap(
        span_name(generation, Kind.TAIL, tail.span, tail.span.last_ms), tail.span, tail.entries
    )


def decode_tail(name: str, data: Buffer) -> Tail:
    """Decode a tail."""
    return Tail(*_unwrap(name, data, Span))


def encode_snapshot(generation: str, head: SnapshotHead, payload: bytes) -> Encoded:
    """Encode a snapshot; `payload` is that of `dledger.store.snapshots.Snapshot`."""
    index, chain = head.last.index, head.last.chain
    name = Name(generation, Kind.SNAPSHOT, head.log_begin, index, chain, head.store_ms, 0)
    return _wrap(name, head, payload)


def decode_snapshot(name: str, data: Buffer) -> tuple[SnapshotHead, bytes]:
    """Decode a snapshot; return its head and its payload."""
    head, payload = _unwrap(name, data, SnapshotHead)
    return head, bytes(payload)


def span_name(generation: str, kind: Kind, span: Span, detail: int, crc: int = 0) -> Name:
    """Return the name of an object that holds or describes `span`."""
    return Name(generation, kind, span.first_index, span.last.index, span.last.chain, detail, crc)


def _wrap(name: Name, header: msgspec.Struct, payload: Buffer = b"") -> Encoded:
    packed = msgspec.msgpack.encode(header)
    data = b"".join((_ENVELOPE.pack(_MAGIC, VERSION, len(packed)), packed, payload))
    return Encoded(str(name._replace(crc=crc32(data))), data)


def _unwrap[T](name: str, data: Buffer, kind: type[T]) -> tuple[T, memoryview]:
    parsed = parse_name(name)
    if parsed is None or len(data) < _ENVELOPE.size or parsed.crc != crc32(data):
        raise damaged(name, "its checksum differs from the one in its name")
    magic, version, size = _ENVELOPE.unpack_from(data)
    if magic != _MAGIC:
        raise damaged(name, "it is no object of an archive")
    _check_version(name, version)
    view, end = memoryview(data), _ENVELOPE.size + size
    try:
        return msgspec.msgpack.decode(view[_ENVELOPE.size : end], type=kind), view[end:]
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        raise damaged(name, str(e)) from e


def _check_version(name: str, version: int) -> None:
    if version != VERSION:
        raise DamagedObjectError(
            name,
            f"has format version {version}; this program knows version {VERSION}. Install the"
            " newer ledgermq that wrote it",
        )
