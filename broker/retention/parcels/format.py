"""The bytes of a parcel; see docs/internals/formats.md. No I/O.

A parcel's body is a head, a directory and runs. A *run* is consecutive records of one queue, byte
for byte, behind a table with the consume queue's unit and the checksum of each. So a read needs
only that table and its own records.

The parcel's keys are the hashes of its records' keys, so the key index finds it.
"""

import struct
import zlib
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise, starmap
from typing import Final, NamedTuple

import msgspec

from ledgermq.base.errors import StorageError
from ledgermq.broker.key_index.record_keys import PACKED_KEY, read_keys
from ledgermq.broker.queues.consume_queue import UNIT_BYTES, Unit, pack_unit, unpack_units
from ledgermq.remoting.message import MAX_PROPERTIES_BYTES, PropertyName
from ledgermq.remoting.message.record import peek_record

# Version, `Directory.before_pos`, the length of the rows, and the checksum of all of that.
_HEAD: Final = struct.Struct(">BQII")
HEAD_BYTES: Final = _HEAD.size
_VERSION: Final = 1
_CRC_BYTES: Final = 4
_KEY_BYTES: Final = 9
# What a table has for each record.
ROW_BYTES: Final = UNIT_BYTES + _CRC_BYTES
# What a parcel adds to a record with one key, and more than it adds for a run besides its topic.
RECORD_OVERHEAD: Final = ROW_BYTES + _KEY_BYTES
RUN_OVERHEAD: Final = 80
_MAX_KEYS: Final = (MAX_PROPERTIES_BYTES - 16) // _KEY_BYTES
# The only key of a parcel whose keys do not fit into its properties.
ANY_KEY: Final = "*"


class DamagedParcelError(StorageError):
    """A checksum of a parcel does not match."""


class Run(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A row of a directory. The positions and store times are those of the original records.

    Attributes:
        first: the queue offset of the first record.
        size: the bytes of the table and the records.
        crc: the checksum of the table.
    """

    topic: str
    queue_id: int
    first: int
    number: int
    size: int
    crc: int
    first_pos: int
    last_pos: int
    first_ms: int
    last_ms: int

    @property
    def table_bytes(self) -> int:
        """The length of the table."""
        return self.number * ROW_BYTES


class Directory(NamedTuple):
    """What a parcel has.

    Attributes:
        before_pos: its records were carried out of the log before this position.
        runs: each with its start in the body.
    """

    before_pos: int
    runs: list[tuple[Run, int]]


class Table(NamedTuple):
    """The table of a run.

    Attributes:
        units: as in the consume queue, with the original positions.
        starts: where each record starts in the run, and where the last one ends.
    """

    units: list[Unit]
    starts: list[int]
    crcs: Sequence[int]

    def records(self, data: bytes, indexes: Sequence[int]) -> list[bytes]:
        """Cut some records out of the run's bytes from the first of them on.

        Raises:
            DamagedParcelError: one of them is damaged.
        """
        starts, begin = self.starts, self.starts[indexes[0]]
        found = [data[starts[n] - begin : starts[n + 1] - begin] for n in indexes]
        if list(map(zlib.crc32, found)) != [self.crcs[n] for n in indexes]:
            raise DamagedParcelError("a record has a wrong checksum")
        return found


_ROWS: Final = msgspec.msgpack.Decoder(list[Run])


def directory_bytes(head: bytes) -> int:
    """Return the length of a directory with its head, from the first `HEAD_BYTES` of a body."""
    return HEAD_BYTES + int.from_bytes(head[HEAD_BYTES - 8 : HEAD_BYTES - _CRC_BYTES])


def decode_directory(body: bytes) -> Directory:
    """Decode the start of a body, of at least `directory_bytes`.

    Raises:
        DamagedParcelError: the directory is damaged.
        StorageError: a newer release has written it.
    """
    end, crc_at = directory_bytes(body), HEAD_BYTES - _CRC_BYTES
    crc = zlib.crc32(body[HEAD_BYTES:end], zlib.crc32(body[:crc_at]))
    if len(body) < end or crc != int.from_bytes(body[crc_at:HEAD_BYTES]):
        raise DamagedParcelError("its directory has a wrong checksum")
    version, before_pos, _, _ = _HEAD.unpack_from(body)
    if version != _VERSION:
        raise StorageError(
            f"a parcel has version {version}; this program knows version {_VERSION}. Install the"
            " newer ledgermq that wrote it"
        )
    runs = _ROWS.decode(body[HEAD_BYTES:end])
    starts = accumulate((run.size for run in runs), initial=end)
    return Directory(before_pos, list(zip(runs, starts, strict=False)))


def decode_table(run: Run, data: bytes) -> Table:
    """Decode the first `table_bytes` of a run.

    Raises:
        DamagedParcelError: the table is damaged.
    """
    if len(data) != run.table_bytes or zlib.crc32(data) != run.crc:
        raise DamagedParcelError("a table has a wrong checksum")
    at = run.number * UNIT_BYTES
    units = unpack_units(data[:at])
    starts = list(accumulate((unit.size for unit in units), initial=run.table_bytes))
    return Table(units, starts, struct.unpack_from(f">{run.number}I", data, at))


def unpack(body: bytes) -> Iterator[tuple[Run, list[bytes]]]:
    """Yield each run of a whole body with its records; raises as `decode_directory` does."""
    for run, at in decode_directory(body).runs:
        records_at = at + run.table_bytes
        table = decode_table(run, body[at:records_at])
        yield run, table.records(body[records_at : at + run.size], range(run.number))


def key_of(key_hash: int) -> str:
    """Return the key of a parcel that has a record with this hash in the key index."""
    return f"{key_hash:08x}"


class Packer:
    """Collects records until a parcel is full.

    Attributes:
        size: about the bytes of the parcel.
    """

    def __init__(self, before_pos: int, max_bytes: int) -> None:
        """A single record may exceed `max_bytes`; see `Directory` for `before_pos`."""
        self._before_pos = before_pos
        self._max_bytes = max_bytes
        self._runs: list[tuple[tuple[str, int], int, list[Unit], list[bytes]]] = []
        self._hashes: set[int] = set()
        self.size = 0

    @property
    def queues(self) -> set[tuple[str, int]]:
        """The queues of the collected records."""
        return {run[0] for run in self._runs}

    def add(
        self, queue: tuple[str, int], first: int, units: Sequence[Unit], records: Sequence[bytes]
    ) -> int:
        """Add as many consecutive records as fit, from the offset `first` on; return how many."""
        start = self.size + RUN_OVERHEAD + len(queue[0])
        ends = list(accumulate((u.size + RECORD_OVERHEAD for u in units), initial=start))
        count = sum(end <= self._max_bytes for end in ends[1:]) or int(not self.size)
        hashes = _hashes(records[:count])
        while count and len(self._hashes) + len(hashes) > _MAX_KEYS and (self.size or count > 1):
            count //= 2
            hashes = _hashes(records[:count])
        if not count:
            return 0
        last = self._runs[-1] if self._runs else None
        if last is None or (last[0], last[1] + len(last[2])) != (queue, first):
            self._runs.append(last := (queue, first, [], []))
        last[2].extend(units[:count])
        last[3].extend(records[:count])
        self._hashes |= hashes
        self.size = ends[count]
        return count

    def take(self) -> tuple[bytes, bytes]:
        """Return the body and the properties of the parcel, and begin the next one."""
        rows, parts = [], []
        for queue, first, units, records in self._runs:
            crcs = struct.pack(f">{len(records)}I", *map(zlib.crc32, records))
            table = b"".join([*starmap(pack_unit, units), crcs])
            size = len(table) + sum(map(len, records))
            places = units[0].physical_offset, units[-1].physical_offset
            times = (peek_record(records[n]).store_timestamp_ms for n in (0, -1))
            rows.append(Run(*queue, first, len(units), size, zlib.crc32(table), *places, *times))
            parts += [table, *records]
        directory = msgspec.msgpack.encode(rows)
        head = _HEAD.pack(_VERSION, self._before_pos, len(directory), 0)[:-_CRC_BYTES]
        crc = zlib.crc32(directory, zlib.crc32(head)).to_bytes(_CRC_BYTES)
        is_short = len(self._hashes) <= _MAX_KEYS
        keys = " ".join(map(key_of, sorted(self._hashes))) if is_short else ANY_KEY
        self._runs, self._hashes, self.size = [], set(), 0
        properties = f"{PropertyName.KEYS}\x01{keys}" if keys else ""
        return b"".join([head, crc, directory, *parts]), properties.encode()


def _hashes(records: Sequence[bytes]) -> set[int]:
    bounds = pairwise(accumulate(map(len, records), initial=0))
    found = read_keys(b"".join(records), [(0, start, end) for start, end in bounds])
    return {key[0] for key in PACKED_KEY.iter_unpack(found.keys)}
