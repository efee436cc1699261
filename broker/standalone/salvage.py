"""Finds the intact messages of a parcel whose directory or table is damaged. No I/O.

Each carried record has its queue, its offsets and its own checksums, so it needs neither.
"""

import zlib
from collections.abc import Iterator
from contextlib import suppress
from itertools import accumulate
from typing import NamedTuple

from ledgermq.broker.log.record_checksum import is_damaged
from ledgermq.broker.log.record_head import MAGICS, size_of
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.broker.queues.tags_codes import TagsCodes
from ledgermq.broker.retention.parcels.format import ROW_BYTES, Run, Table
from ledgermq.remoting.message.record import RecordError, RecordPeek, peek_record

_MAGIC_AT = 4


class Salvaged(NamedTuple):
    """A run with a rebuilt table; `at` is where the run would start if it had that table."""

    run: Run
    at: int
    table: Table


def intact_runs(data: bytes) -> list[Salvaged]:
    """Return the adjacent and consecutive records in some bytes of a parcel, as runs."""
    groups: list[list[tuple[int, RecordPeek]]] = []
    following = None
    for at, peek in _intact_records(data):
        if (at, peek.topic, peek.queue_id, peek.queue_offset) != following:
            groups.append([])
        groups[-1].append((at, peek))
        following = at + peek.size, peek.topic, peek.queue_id, peek.queue_offset + 1
    return [_as_run(data, group) for group in groups]


def _intact_records(data: bytes) -> Iterator[tuple[int, RecordPeek]]:
    end = 0
    for at in sorted(at for magic in MAGICS for at in _starts(data, magic.to_bytes(4))):
        if at >= end:  # the body of a message may look like a record
            record = data[at : at + size_of(memoryview(data)[at:])]
            with suppress(RecordError):
                peek = peek_record(record, check_crc=True)
                if not is_damaged(record):
                    end = at + peek.size
                    yield at, peek


def _starts(data: bytes, magic: bytes) -> Iterator[int]:
    at = _MAGIC_AT - 1
    while (at := data.find(magic, at + 1)) >= 0:
        yield at - _MAGIC_AT


def _as_run(data: bytes, records: list[tuple[int, RecordPeek]]) -> Salvaged:
    (start, first), (_, last), codes = records[0], records[-1], TagsCodes()
    units = [Unit(p.physical_offset, p.size, codes.of(p.properties)) for _, p in records]
    starts = list(accumulate((unit.size for unit in units), initial=len(units) * ROW_BYTES))
    crcs = [zlib.crc32(data[at : at + peek.size]) for at, peek in records]
    run = Run(
        first.topic.decode(errors="replace"), first.queue_id, first.queue_offset, len(units),
        starts[-1], 0, first.physical_offset, last.physical_offset, first.store_timestamp_ms,
        last.store_timestamp_ms,
    )  # fmt: skip
    return Salvaged(run, start - starts[0], Table(units, starts, crcs))
