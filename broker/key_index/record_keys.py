"""The keys of records, and their hashes as the key index stores them."""

import struct
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ledgermq.compiled import IS_COMPILED, twin_in
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.properties import (
    HASH_BLOCK_CHARS,
    PropertyName,
    decode_properties,
    java_hash,
    java_hash_blocks,
)
from ledgermq.remoting.message.record import MAGIC_V1, RecordError, peek_record
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import INTERNAL_TOPIC

# Bytes of records whose keys are read within a few milliseconds.
ITERATION_BYTES = 1 << 20 if IS_COMPILED else 256 << 10
_INTERNAL = INTERNAL_TOPIC.encode()
_UNIQ_KEY = PropertyName.UNIQ_KEY.encode() + b"\x01"
_LATER_UNIQ_KEY = b"\x02" + _UNIQ_KEY
_KEYS = PropertyName.KEYS.encode() + b"\x01"
_LATER_KEYS = b"\x02" + _KEYS
_TRANSACTION_MASK = 0xC
_ROLLBACK = 0xC
# The Java hash whose absolute value does not fit into 32 bits; upstream's index has 0 for it.
_MIN_HASH = -0x8000_0000
# Magic, system flag, store time and body size of a record with IPv4 hosts.
_V4 = struct.Struct(">4xI28xi16xq20xi")
_V6_FLAGS = SysFlag.BORN_HOST_V6 | SysFlag.STORE_HOST_V6
_WORD = 0xFFFF_FFFF
_SIGN = 0x8000_0000
# Powers of 31, modulo 2**32, for each length of a key that fits into one hash block.
_FACTORS = [pow(31, length, 1 << 32) for length in range(HASH_BLOCK_CHARS + 1)]

# Hash of a key, and physical offset and store time (ms since 1970) of its record.
HashedKey = tuple[int, int, int]
PACKED_KEY = struct.Struct(">iqq")
# Physical offset of a record, and its first byte and end in a chunk of data.
Place = tuple[int, int, int]


class RecordKeys(NamedTuple):
    """The keys of some records, in the order of the records.

    Attributes:
        keys: the keys of all readable records, as from `pack_keys`.
        unreadable: (physical offset, reason) of each record that cannot be decoded.
    """

    keys: bytes
    unreadable: list[tuple[int, str]]


def pack_keys(keys: Iterable[HashedKey]) -> bytes:
    """Return these keys one behind the other, 20 bytes each."""
    return b"".join([PACKED_KEY.pack(*key) for key in keys])


def unpack_keys(packed: bytes) -> list[HashedKey]:
    """Return what `pack_keys` was given."""
    return list(PACKED_KEY.iter_unpack(packed))


def _read_any_keys(data: bytes, places: Sequence[Place]) -> RecordKeys:
    """Implement `read_keys`; the twins call it for damaged records and non-ASCII keys."""
    unreadable: list[tuple[int, str]] = []
    # Keys to be hashed: (hash of "topic#", key, physical offset, store time).
    waiting: list[tuple[int, bytes, int, int]] = []
    prefixes: dict[bytes, int] = {}
    for offset, begin, end in places:
        try:
            topic, properties, sys_flag, store_ms = _read_fields(data, begin, end)
            if topic == _INTERNAL or not is_indexed(sys_flag):
                continue
            prefix = prefixes.get(topic)
            if prefix is None:
                prefix = prefixes[topic] = java_hash(f"{topic.decode()}#") & _WORD
        except (RecordError, UnicodeDecodeError) as e:
            unreadable.append((offset, str(e)))
            continue
        waiting += [(prefix, key, offset, store_ms) for key in keys_of(properties)]
    return RecordKeys(pack_keys(_hash_keys(waiting)), unreadable)


@twin_in("_record_keys", RecordKeys=RecordKeys, pure_read_keys=_read_any_keys)
def read_keys(data: bytes, places: Sequence[Place]) -> RecordKeys:
    """Return the keys of the records at these places in `data`.

    Records of the internal topic have no keys.
    """
    return _read_any_keys(data, places)


@twin_in("_record_keys", cut_short=entry.cut_short)
def read_entry_keys(*batches: bytes) -> RecordKeys:
    """Return the keys of the records in these batches of log entries."""
    data, head = b"".join(batches), entry.HEADER_BYTES
    places = [(e.pos + head, at + head, at + e.size) for at, e in entry.walk(data)]
    return read_keys(data, places)


@twin_in("_record_keys")
def read_record_keys(data: bytes, pos: int) -> tuple[RecordKeys, int, int] | None:  # noqa: ARG001
    """Return the keys of the records in `data`, and the last record's start and end in the log.

    `data` starts at byte `pos` of a log without entries. With None, the caller finds the records
    itself and calls `read_keys`. Pure Python always returns None, because that is as fast there.
    """
    return None


def _read_fields(data: bytes, begin: int, end: int) -> tuple[bytes, bytes, int, int]:
    """Return topic, properties, system flag and store time of a record.

    Raises:
        RecordError: the bytes are not a record.
    """
    if begin + _V4.size < end:
        magic, sys_flag, store_ms, body_size = _V4.unpack_from(data, begin)
        topic_at = begin + _V4.size + body_size + 1
        if magic == MAGIC_V1 and not sys_flag & _V6_FLAGS and body_size >= 0 and topic_at <= end:
            # Nearly all records have this form. Reading it here is twice as fast as `peek_record`.
            topic_end = topic_at + data[topic_at - 1]
            properties_at = topic_end + 2
            if properties_at + int.from_bytes(data[topic_end:properties_at]) == end:
                return data[topic_at:topic_end], data[properties_at:end], sys_flag, store_ms
    peek = peek_record(data[begin:end])
    return peek.topic, peek.properties, peek.sys_flag, peek.store_timestamp_ms


def _hash_keys(keys: list[tuple[int, bytes, int, int]]) -> list[HashedKey]:
    """Hash keys of the form of `waiting` in `read_keys`."""
    short = [
        key.rjust(HASH_BLOCK_CHARS, b"\0")
        for _, key, _, _ in keys
        if len(key) <= HASH_BLOCK_CHARS and key.isascii()
    ]
    of_short = iter(java_hash_blocks(b"".join(short)))
    hashed: list[HashedKey] = []
    for prefix, key, offset, store_ms in keys:
        if len(key) <= HASH_BLOCK_CHARS and key.isascii():
            value = (prefix * _FACTORS[len(key)] + next(of_short)) & _WORD
        else:
            text = key.decode(errors="replace")
            units = len(text.encode("utf-16-le")) // 2
            value = (prefix * pow(31, units, 1 << 32) + java_hash(text)) & _WORD
        if value >= _SIGN:
            value = index_hash(value - (1 << 32))
        hashed.append((value, offset, store_ms))
    return hashed


def is_indexed(sys_flag: int) -> bool:
    """Return whether the keys of a record with this system flag are indexed.

    Those of half messages are, those of rollbacks are not.
    """
    return sys_flag & _TRANSACTION_MASK != _ROLLBACK


def keys_of(properties: bytes) -> list[bytes]:
    """Return the unique key, then each of the KEYS; a key may appear twice."""
    found: list[bytes] = []
    # If a name is repeated, the last one counts.
    at = properties.rfind(_LATER_UNIQ_KEY) + 1
    if at or properties.startswith(_UNIQ_KEY):
        end = properties.find(b"\x02", at)
        found.append(properties[at + len(_UNIQ_KEY) : end if end >= 0 else len(properties)])
    at = properties.rfind(_LATER_KEYS) + 1
    if at or properties.startswith(_KEYS):
        end = properties.find(b"\x02", at)
        text = properties[at + len(_KEYS) : end if end >= 0 else len(properties)]
        found += [key for key in text.split(b" ") if key] if text else [text]
    return found if b"" not in found else _keys_by_decoding(properties)


def _keys_by_decoding(properties: bytes) -> list[bytes]:
    """Return the keys if a value is empty: then an earlier value of that name counts."""
    by_name = decode_properties(properties)
    unique = by_name.get(PropertyName.UNIQ_KEY, "")
    keys = [unique, *by_name.get(PropertyName.KEYS, "").split(" ")]
    return [key.encode() for key in keys if key]


def index_hash(signed: int) -> int:
    """Convert a Java hash to the index's hash, which is never negative."""
    return 0 if signed == _MIN_HASH else abs(signed)


def key_hash(topic: str, key: str) -> int:
    """Return the index's hash of a key in a topic."""
    return index_hash(java_hash(f"{topic}#{key}"))
