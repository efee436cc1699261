"""A node's index of the archive's directories, in an SQLite file.

The catalog is derived: `catalog_keeper.py` rebuilds it from the archive. All methods wait for the
disk, and one thread calls them. SQLite has no checksums, so each row has its own.
"""

import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledgermq.base.checksum import crc32

from .coverage import Coverage
from .format import Block, DataObject, Directory

# A run takes no further block that would make it larger than this.
RUN_BYTES: Final = 1 << 20
_VERSION: Final = 1
_SCHEMA: Final = f"""
    BEGIN;
    CREATE TABLE coverage (id INTEGER PRIMARY KEY, data BLOB);
    CREATE TABLE pieces (end_pos INTEGER PRIMARY KEY, data BLOB);
    CREATE TABLE runs (
        topic TEXT, queue_id INTEGER, end_offset INTEGER, first_index INTEGER,
        piece_end INTEGER, last_ms INTEGER, data BLOB,
        PRIMARY KEY (topic, queue_id, end_offset, first_index)
    ) WITHOUT ROWID;
    CREATE INDEX runs_by_piece ON runs (piece_end);
    PRAGMA user_version = {_VERSION};
    COMMIT;
"""
_SELECT_RUNS: Final = """
    SELECT runs.data, pieces.data FROM runs LEFT JOIN pieces ON end_pos = piece_end
    WHERE topic = :topic AND queue_id = :queue_id AND end_offset > :offset AND last_ms >= :store_ms
        AND first_index >= :from_index AND first_index < :before_index
    ORDER BY end_offset LIMIT :limit
"""
# Pieces that one call of `remove_expired` removes; lookups wait meanwhile.
_REMOVED_AT_ONCE: Final = 16


class CatalogDamagedError(Exception):
    """The file is not what was written, or another release has written it."""


class Piece(NamedTuple):
    """The first byte of a piece in the log, and the names of its directory and data objects."""

    pos: int
    directory: str
    objects: list[str]


class Run(NamedTuple):
    """Adjacent blocks of one queue with consecutive offsets: what one GET reads."""

    object_name: str
    blocks: list[Block]

    @property
    def offsets(self) -> range:
        """The queue offsets of its messages."""
        return range(self.blocks[0].first_offset, _end_offset(self.blocks[-1]))

    @property
    def byte_range(self) -> range:
        """Its bytes in the data object."""
        return range(self.blocks[0].at, self.blocks[-1].at + self.blocks[-1].size)

    def block_of(self, offset: int) -> Run:
        """Return the block with one of the run's offsets, as a run of its own."""
        return Run(self.object_name, [next(b for b in self.blocks if offset < _end_offset(b))])


class Query(NamedTuple):
    """Selects runs of a queue.

    Attributes:
        from_index: they start at this entry or later.
        before_index: they start before this entry.
        offset: they have a message with this offset or a higher one.
        store_ms: they have a message that was stored at this time or later.
        limit: maximum number of runs.
    """

    topic: str
    queue_id: int
    from_index: int
    before_index: int
    offset: int
    store_ms: int = 0
    limit: int = 1


class Catalog:
    """The runs of each queue, and the pieces by log position.

    The methods raise `sqlite3.Error` or `CatalogDamagedError`.

    Attributes:
        coverage: the directories that the catalog has; it is stored with each of them.
    """

    def __init__(self, path: Path | None) -> None:
        """Open or create the file; None keeps the catalog in memory."""
        self._db = sqlite3.connect(path or ":memory:")
        try:
            self.coverage = self._open()
        except BaseException:
            self._db.close()
            raise

    def _open(self) -> Coverage:
        # With an exclusive lock, SQLite's write-ahead log needs no memory map. A loss of power may
        # undo the last transactions, and the coverage with them.
        for pragma in ("locking_mode = EXCLUSIVE", "journal_mode = WAL", "synchronous = NORMAL"):
            self._db.execute(f"PRAGMA {pragma}")
        (version,) = self._db.execute("PRAGMA user_version").fetchone()
        if version == 0:
            self._db.executescript(_SCHEMA)
        elif version != _VERSION:
            raise CatalogDamagedError(f"it has version {version}")
        row = self._db.execute("SELECT data FROM coverage").fetchone()
        return _unseal(row[0], Coverage) if row else Coverage()

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    def runs(self, query: Query) -> list[Run]:
        """Return the first runs that match, by offset."""
        rows = self._db.execute(_SELECT_RUNS, query._asdict()).fetchall()
        found = []
        for run, piece in rows:
            number, blocks = _unseal(run, tuple[int, list[Block]])
            found.append(Run(_unseal(piece, Piece).objects[number], blocks))
        return found

    def piece_at(self, pos: int) -> Piece | None:
        """Return the piece that holds a byte of the log."""
        select = "SELECT data FROM pieces WHERE end_pos > ? ORDER BY end_pos LIMIT 1"
        row = self._db.execute(select, (pos,)).fetchone()
        piece = _unseal(row[0], Piece) if row else None
        return piece if piece is not None and piece.pos <= pos else None

    def add(self, directories: dict[str, Directory], coverage: Coverage) -> None:
        """Store directories, by name, and the coverage with them: all or nothing."""
        with self._db as db:
            for name, directory in directories.items():
                span, objects = directory.span, [o.name for o in directory.objects]
                piece = span.end_pos, _seal(Piece(span.pos, name, objects))
                db.execute("REPLACE INTO pieces VALUES (?, ?)", piece)
                db.executemany("REPLACE INTO runs VALUES (?, ?, ?, ?, ?, ?, ?)", _rows(directory))
            db.execute("REPLACE INTO coverage VALUES (0, ?)", (_seal(coverage),))
        self.coverage = coverage

    def remove_expired(self, pos: int) -> bool:
        """Remove some pieces that end at or before a log position; return whether more are left."""
        select = "SELECT end_pos FROM pieces WHERE end_pos <= ? ORDER BY end_pos LIMIT ?"
        ends = self._db.execute(select, (pos, _REMOVED_AT_ONCE)).fetchall()
        if ends:
            with self._db as db:
                db.execute("DELETE FROM runs WHERE piece_end <= ?", ends[-1])
                db.execute("DELETE FROM pieces WHERE end_pos <= ?", ends[-1])
        return len(ends) == _REMOVED_AT_ONCE


def _rows(directory: Directory) -> Iterator[tuple[object, ...]]:
    for number, described in enumerate(directory.objects):
        for blocks in _group_blocks(described):
            first, last = blocks[0], blocks[-1]
            key = first.topic, first.queue_id, _end_offset(last), first.first_index
            yield *key, directory.span.end_pos, last.last_ms, _seal((number, blocks))


def _group_blocks(described: DataObject) -> list[list[Block]]:
    """Group the blocks of queues into runs. A topic that is created again restarts at offset 0."""
    runs: list[list[Block]] = []
    following = None
    for block in described.blocks:
        if not block.topic:
            continue
        continues = following == (block.topic, block.queue_id, block.first_offset)
        if continues and block.at + block.size - runs[-1][0].at <= RUN_BYTES:
            runs[-1].append(block)
        else:
            runs.append([block])
        following = block.topic, block.queue_id, _end_offset(block)
    return runs


def _end_offset(block: Block) -> int:
    return block.first_offset + block.count


def _seal(value: object) -> bytes:
    data = msgspec.msgpack.encode(value)
    return crc32(data).to_bytes(4) + data


def _unseal[T](sealed: object, kind: type[T]) -> T:
    if not isinstance(sealed, bytes) or sealed[:4] != crc32(sealed[4:]).to_bytes(4):
        raise CatalogDamagedError("a row is missing, or its checksum differs")
    return msgspec.msgpack.decode(sealed[4:], type=kind)
