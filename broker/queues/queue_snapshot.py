"""The payload of a snapshot: the metadata, and each queue's bounds and unwritten units.

Layout: version u8, length of the metadata u64 big-endian, the metadata as `Metadata.dump` gives it,
then a MessagePack array of parts. Version 1 had no units: every queue was written before.
"""

import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Final

import msgspec

from ledgermq.base.errors import StorageError
from ledgermq.broker.config.log_names import REFILL
from ledgermq.broker.queues.consume_queue import UNIT_BYTES
from ledgermq.broker.queues.queue_table import QueueRow
from ledgermq.broker.state.metadata_format import encode_array
from ledgermq.broker.state.parts.base import slices

SNAPSHOT_VERSION: Final = 2
_KNOWN_VERSIONS = (1, SNAPSHOT_VERSION)
_HEAD = struct.Struct(">BQ")


@dataclass(slots=True)
class Progress:
    """The progress of dispatch.

    Attributes:
        index: last entry dispatched, -1 before the first.
        term: its term.
        end_pos: byte of the log after it.
        store_ms: latest store time dispatched, ms since 1970.
    """

    index: int = -1
    term: int = 0
    end_pos: int = 0
    store_ms: int = 0


@dataclass(frozen=True, slots=True)
class QueueSnapshot:
    """A decoded payload.

    Attributes:
        metadata: for `Metadata.restore`.
        end_pos: byte of the log after the snapshot's entry.
        store_ms: latest store time up to it.
        rows: the queues that ever had a message.
    """

    metadata: bytes
    end_pos: int
    store_ms: int
    rows: list[QueueRow]


class _Part(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class _At(_Part, frozen=True, tag="at"):
    end_pos: int
    store_ms: int


class _Queues(_Part, frozen=True, tag="queues"):
    rows: list[QueueRow]


_decoder = msgspec.msgpack.Decoder(list[_At | _Queues])


def encode_head(metadata: bytes) -> bytes:
    """Encode the first part of a payload: the metadata with its length."""
    return _HEAD.pack(SNAPSHOT_VERSION, len(metadata)) + metadata


def encode_queues(progress: Progress, rows: Iterable[QueueRow]) -> Iterator[bytes]:
    """Encode the queues; see `encode_array`."""
    at = _At(progress.end_pos, progress.store_ms)
    return encode_array(chain([at], map(_Queues, slices(rows))))


def decode_payload(payload: bytes) -> QueueSnapshot:
    """Decode a payload.

    Raises:
        StorageError: damaged, or of a newer program.
    """
    if not payload or payload[0] not in _KNOWN_VERSIONS:
        raise StorageError(
            f"the snapshot has version {payload[0] if payload else 'none'}; this program knows"
            f" version {SNAPSHOT_VERSION} and older. Install the newer ledgermq that wrote it"
        )
    try:
        end = _HEAD.size + _HEAD.unpack_from(payload)[1]
        at, *parts = _decoder.decode(payload[end:])
    except (struct.error, msgspec.DecodeError, ValueError) as e:
        raise _damaged(str(e)) from e
    rows = [row for part in parts if isinstance(part, _Queues) for row in part.rows]
    if not isinstance(at, _At) or not all(map(_is_possible, rows)):
        raise _damaged("impossible bounds of a queue")
    return QueueSnapshot(payload[_HEAD.size : end], at.end_pos, at.store_ms, rows)


def _is_possible(row: QueueRow) -> bool:
    waiting, rest = divmod(len(row.waiting), UNIT_BYTES)
    return 0 <= row.min_offset <= row.max_offset and waiting <= row.max_offset and not rest


def _damaged(what: str) -> StorageError:
    return StorageError(f"the snapshot is damaged: {what}. {REFILL}")
