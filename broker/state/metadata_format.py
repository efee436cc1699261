"""The bytes of metadata records and dumps. No I/O.

A record is a version byte and one operation. A dump is a version byte and an array of rows.
"""

from collections.abc import Iterable, Iterator
from functools import reduce
from operator import or_
from typing import Any, Final

import msgspec

from ledgermq.broker.config.log_names import REFILL
from ledgermq.remoting.names import PARCEL_TOPIC

from .archive_state import ArchiveOp
from .parts.archive import ArchivePart, ExpiryPart
from .parts.base import MetadataError, Part, Tagged
from .parts.claims import ClaimPart
from .parts.groups import GroupPart, OffsetPart
from .parts.log import Head, LogPart, Noop
from .parts.stale_marks import StaleMarkPart
from .parts.topics import TopicCreate, TopicPart
from .parts.users import UserPart

# In the order of their rows in a dump.
PARTS: Final[tuple[Part, ...]] = (
    LogPart(),
    ArchivePart(),
    ExpiryPart(),
    TopicPart(),
    GroupPart(),
    UserPart(),
    OffsetPart(),
    StaleMarkPart(),
    ClaimPart(),
)

# First byte of every payload. A node stops at an unknown version; its replica would differ.
PAYLOAD_VERSION: Final = 1
DUMP_VERSION: Final = 1
# Instead of both, from the creation of the parcels' topic on. Nothing else differs, but a release
# that would skip the carried messages stops at it.
PARCELS_VERSION: Final = 2
# First byte of a MessagePack array whose length has four bytes.
_ARRAY_32 = 0xDD

Op = Tagged | ArchiveOp

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Op] = msgspec.msgpack.Decoder(
    reduce(or_, (op for part in PARTS for op in part.OPS))
)
_AnyRow: Any = reduce(or_, (row for part in PARTS for row in part.ROWS))
_rows_decoder: msgspec.msgpack.Decoder[list[Tagged]] = msgspec.msgpack.Decoder(list[_AnyRow])


def encode_op(op: Op) -> bytes:
    """Encode one operation."""
    has_parcels = isinstance(op, TopicCreate) and op.config.topic_name == PARCEL_TOPIC
    return bytes((PARCELS_VERSION if has_parcels else PAYLOAD_VERSION,)) + _encoder.encode(op)


def decode_op(index: int, payload: bytes) -> Op:
    """Decode what `encode_op` wrote; error messages name the record's `index`.

    Raises:
        MetadataError: the payload is damaged, or from a newer program.
    """
    if not payload:
        raise MetadataError(f"metadata record {index} is empty. {REFILL}")
    if payload[0] not in (PAYLOAD_VERSION, PARCELS_VERSION):
        raise MetadataError(
            f"metadata record {index} has version {payload[0]}; this program knows version"
            f" {PARCELS_VERSION}. Install the newer ledgermq that the other peers run"
        )
    try:
        return _decoder.decode(payload[1:])
    except msgspec.DecodeError as e:
        raise MetadataError(f"metadata record {index} is damaged: {e}. {REFILL}") from e


def binds_stores(index: int, payload: bytes) -> bool:
    """Return whether a record has a list of stores: it is applied although it is in no queue."""
    op = decode_op(index, payload)
    return isinstance(op, Noop) and op.stores is not None


def encode_rows(rows: Iterable[Tagged], *, has_parcels: bool = False) -> Iterator[bytes]:
    """Encode a dump; see `encode_array`."""
    yield bytes((PARCELS_VERSION if has_parcels else DUMP_VERSION,))
    yield from encode_array(rows)


def decode_rows(data: bytes) -> list[Tagged]:
    """Decode what `encode_rows` wrote.

    Raises:
        MetadataError: the data is damaged, or from a newer program.
    """
    if not data or data[0] not in (DUMP_VERSION, PARCELS_VERSION):
        raise MetadataError(
            f"the snapshot's metadata has version {data[0] if data else 'none'}; this program knows"
            f" version {PARCELS_VERSION}. Install the newer ledgermq that wrote it"
        )
    try:
        rows = _rows_decoder.decode(data[1:])
    except (msgspec.DecodeError, ValueError) as e:
        raise _damaged(str(e)) from e
    if not rows or not isinstance(rows[0], Head):
        raise _damaged("its head is missing")
    return rows


def encode_array(values: Iterable[object]) -> Iterator[bytes]:
    """Encode a MessagePack array in parts; the work for each part is at most that of one value.

    The array begins with its length, so the parts are empty until all values are encoded.
    """
    encoded: list[bytes] = []
    for value in values:
        encoded.append(_encoder.encode(value))
        yield b""
    yield bytes((_ARRAY_32,)) + len(encoded).to_bytes(4)
    yield from encoded


def _damaged(what: str) -> MetadataError:
    return MetadataError(f"the snapshot's metadata is damaged: {what}. {REFILL}")
