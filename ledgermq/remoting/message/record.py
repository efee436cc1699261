"""Commitlog records: the format in which messages are stored, replicated and pulled.

Big-endian: size u32, magic u32, body CRC u32, queue id i32, flag i32, queue offset i64, physical
offset i64, system flag i32, born time i64, born host (4 or 16 bytes of IP, 4 of port), store time
i64, store host, reconsume times i32, prepared transaction offset i64, body i32 + bytes, topic
(V1: 1 byte of length, V2: 2) + text, properties i16 + text.

Source: docs/internals/upstream/message-format.md §1.
"""

import struct
from functools import lru_cache
from typing import NamedTuple

from ledgermq.base.checksum import crc32
from ledgermq.base.errors import PeerError
from ledgermq.compiled import twin_in
from ledgermq.remoting.response_codes import ResponseCode

from .batch import MAX_PROPERTIES_BYTES
from .compression import unpack_body
from .ids import host_offset_msg_id, host_text
from .properties import CHECKSUM, PropertyName, decode_properties, split_keys
from .types import MessageExt, SysFlag

MAGIC_V1 = 0xDAA320A7
# Topic length of two bytes; written when the topic is over 127 bytes.
MAGIC_V2 = 0xDAA320AB
# Marks the unused rest of a commitlog file; not a record.
MAGIC_BLANK = 0xCBD43194

MAX_TOPIC_V1_BYTES = 0x7F
MAX_TOPIC_BYTES = 0x7FFF
# Limit of all decompressed bodies of one answer: 16 MiB of zlib can expand to 16 GiB.
MAX_DECOMPRESSED_BYTES = 256 << 20

# Size, magic, CRC, queue id, flag, queue offset, physical offset, system flag, born time.
_HEAD = struct.Struct(">IIIiiqqiq")
# Store time; reconsume times, prepared transaction offset, body size.
_LONG = struct.Struct(">q")
_TAIL = struct.Struct(">iqi")
_V4 = struct.Struct(">IIIiiqqiq8sq8siqi")
# Of a record with IPv4 hosts: size, magic, queue id, queue offset, physical offset, system flag,
# store time, prepared transaction offset, body size.
_PEEK_V4 = struct.Struct(">II4xi4xqqi8x8xq8x4xqi")
_SHORT = struct.Struct(">H")
_HOST_FLAGS = SysFlag.BORN_HOST_V6 | SysFlag.STORE_HOST_V6
# Empty topic, body and properties, IPv4 hosts.
MIN_RECORD_BYTES = _V4.size + 3
# Everything but the hosts, the topic and its length, body and properties.
_FIXED_BYTES = _V4.size - 16 + _SHORT.size

Buffer = bytes | bytearray | memoryview


class RecordError(PeerError):
    """Bytes that are not a valid record, or fields that do not fit into one."""

    def __init__(self, problem: str, code: int = ResponseCode.SYSTEM_ERROR) -> None:
        super().__init__(code, f"message record: {problem}")


class RecordPeek(NamedTuple):
    """The fields of a record that queues and key index need; times in ms since 1970."""

    size: int
    queue_id: int
    queue_offset: int
    physical_offset: int
    sys_flag: int
    store_timestamp_ms: int
    prepared_transaction_offset: int
    topic: bytes
    properties: bytes


class _Layout(NamedTuple):
    """Positions of the parts of a checked record in its buffer."""

    head: tuple[int, int, int, int, int, int, int, int, int]
    store_timestamp_at: int
    tail_at: int
    body_at: int
    body_end: int
    topic_at: int
    topic_end: int
    properties_at: int
    end: int


def too_long(topic_bytes: int, properties_bytes: int) -> RecordError:
    """Make the error for a record whose topic or properties are too long."""
    return RecordError(
        f"topic of {topic_bytes} bytes or properties of {properties_bytes} are over 32767",
        ResponseCode.MESSAGE_ILLEGAL,
    )


def out_of_range(what: str) -> RecordError:
    """Make the error for a record with a number that does not fit its field."""
    return RecordError(f"a field is out of range: {what}", ResponseCode.MESSAGE_ILLEGAL)


@twin_in("_record", too_long=too_long, out_of_range=out_of_range)
def encode_record(
    *,
    topic: bytes,
    queue_id: int,
    flag: int,
    queue_offset: int,
    physical_offset: int,
    sys_flag: int,
    born_timestamp_ms: int,
    born_host: bytes,
    store_timestamp_ms: int,
    store_host: bytes,
    reconsume_times: int,
    prepared_transaction_offset: int,
    body: bytes,
    properties: bytes,
) -> bytes:
    """Encode one record.

    A `topic` of over 127 bytes needs a V2 record. Hosts have 8 or 20 bytes, see `pack_host`; their
    lengths determine the two host bits, which `sys_flag` need not have. `body` is stored as given,
    so it must be compressed if `sys_flag` says so; `properties` as from `encode_properties`, in
    UTF-8.

    Raises:
        RecordError: topic or properties too long, or a number out of its field's range.
    """
    topic_size, properties_size, body_size = len(topic), len(properties), len(body)
    if properties_size > MAX_PROPERTIES_BYTES or topic_size > MAX_TOPIC_BYTES:
        raise too_long(topic_size, properties_size)
    if topic_size <= MAX_TOPIC_V1_BYTES:
        magic, topic_prefix = MAGIC_V1, topic_size.to_bytes()
    else:
        magic, topic_prefix = MAGIC_V2, _SHORT.pack(topic_size)
    host_bytes = len(born_host) + len(store_host)
    size = _FIXED_BYTES + host_bytes + len(topic_prefix) + topic_size + body_size + properties_size
    crc = crc32(body) & 0x7FFFFFFF
    try:
        if host_bytes == 16:
            fixed = _V4.pack(
                size, magic, crc, queue_id, flag, queue_offset, physical_offset,
                sys_flag & ~_HOST_FLAGS, born_timestamp_ms, born_host, store_timestamp_ms,
                store_host, reconsume_times, prepared_transaction_offset, body_size,
            )  # fmt: skip
        else:
            sys_flag = _with_host_flags(sys_flag, born_host, store_host)
            head = _HEAD.pack(
                size, magic, crc, queue_id, flag, queue_offset, physical_offset, sys_flag,
                born_timestamp_ms,
            )  # fmt: skip
            tail = _TAIL.pack(reconsume_times, prepared_transaction_offset, body_size)
            fixed = b"".join((head, born_host, _LONG.pack(store_timestamp_ms), store_host, tail))
        return b"".join(
            (fixed, body, topic_prefix, topic, _SHORT.pack(properties_size), properties)
        )
    except struct.error as e:
        raise out_of_range(str(e)) from e


def _with_host_flags(sys_flag: int, born_host: bytes, store_host: bytes) -> int:
    sys_flag &= ~_HOST_FLAGS
    if len(born_host) == 20:
        sys_flag |= SysFlag.BORN_HOST_V6
    if len(store_host) == 20:
        sys_flag |= SysFlag.STORE_HOST_V6
    return sys_flag


def peek_record(buf: Buffer, at: int = 0, *, check_crc: bool = False) -> RecordPeek:
    """Read the record at byte `at` without its body; the next record is `size` bytes further.

    Raises:
        RecordError: not a record, truncated, or (with `check_crc`) a damaged body.
    """
    if not check_crc:
        found = _peek_v4(buf, at)
        if found is not None:
            return found
    where = _layout(buf, at)
    if check_crc:
        _check_crc(buf, where)
    size, _, _, queue_id, _, queue_offset, physical_offset, sys_flag, _ = where.head
    return RecordPeek(
        size,
        queue_id,
        queue_offset,
        physical_offset,
        sys_flag,
        _LONG.unpack_from(buf, where.store_timestamp_at)[0],
        _LONG.unpack_from(buf, where.tail_at + 4)[0],
        bytes(buf[where.topic_at : where.topic_end]),
        bytes(buf[where.properties_at : where.end]),
    )


def _peek_v4(buf: Buffer, at: int) -> RecordPeek | None:
    """Fast path of `peek_record` for most records; None if the record needs the full check."""
    available = len(buf) - at
    if at < 0 or available < MIN_RECORD_BYTES:
        return None
    (
        size, magic, queue_id, queue_offset, physical_offset, sys_flag, store_ms, prepared,
        body_size,
    ) = _PEEK_V4.unpack_from(buf, at)  # fmt: skip
    topic_at = at + _PEEK_V4.size + body_size + 1
    end = at + size
    if (
        magic != MAGIC_V1 or sys_flag & _HOST_FLAGS or body_size < 0
        or size > available or topic_at + 2 > end
    ):  # fmt: skip
        return None
    topic_end = topic_at + buf[topic_at - 1]
    properties_at = topic_end + 2
    if properties_at > end or properties_at + (buf[topic_end] << 8 | buf[topic_end + 1]) != end:
        return None
    return RecordPeek(
        size, queue_id, queue_offset, physical_offset, sys_flag, store_ms, prepared,
        bytes(buf[topic_at:topic_end]), bytes(buf[properties_at:end]),
    )  # fmt: skip


def decode_record(buf: Buffer, at: int = 0, *, check_crc: bool = True) -> MessageExt:
    """Read the record at byte `at` as a message; the next one is `store_size` bytes further.

    A body that cannot be decompressed is returned as stored: see `MessageExt.unpack_error`.

    Raises:
        RecordError: not a record, truncated, or (with `check_crc`) a damaged body.
    """
    return _decode_v4(buf, at, check_crc=check_crc) or _decode_any(buf, at, check_crc=check_crc)


def _decode_any(buf: Buffer, at: int, *, check_crc: bool, unpack: bool = True) -> MessageExt:
    where = _layout(buf, at)
    if check_crc:
        _check_crc(buf, where)
    (
        size, _, _, queue_id, flag, queue_offset, physical_offset, sys_flag, born_timestamp_ms,
    ) = where.head  # fmt: skip
    reconsume_times, prepared_offset, _ = _TAIL.unpack_from(buf, where.tail_at)
    return _message(
        bytes(buf[where.topic_at : where.topic_end]), queue_id, flag, queue_offset,
        physical_offset, size, sys_flag, born_timestamp_ms,
        bytes(buf[at + _HEAD.size : where.store_timestamp_at]),
        _LONG.unpack_from(buf, where.store_timestamp_at)[0],
        bytes(buf[where.store_timestamp_at + 8 : where.tail_at]), reconsume_times, prepared_offset,
        bytes(buf[where.body_at : where.body_end]), bytes(buf[where.properties_at : where.end]),
        unpack=unpack,
    )  # fmt: skip


@lru_cache(maxsize=1024)
def _topic_text(topic: bytes) -> str:
    try:
        return topic.decode()
    except UnicodeDecodeError as e:
        raise RecordError(f"topic is not UTF-8: {e}") from e


@twin_in(
    "_messages",
    MessageExt=MessageExt,
    decode_properties=decode_properties,
    host_text=host_text,
    topic_text=_topic_text,
    unpack_body=unpack_body,
)
def _decode_v4(buf: Buffer, at: int, *, check_crc: bool) -> MessageExt | None:
    """Fast path of `decode_record` for most records; None if the record needs the full check."""
    available = len(buf) - at
    if at < 0 or available < MIN_RECORD_BYTES:
        return None
    (
        size, magic, crc, queue_id, flag, queue_offset, physical_offset, sys_flag, born_ms, born,
        store_ms, store, reconsume_times, prepared, body_size,
    ) = _V4.unpack_from(buf, at)  # fmt: skip
    body_at = at + _V4.size
    body_end = body_at + body_size
    end = at + size
    if (
        magic != MAGIC_V1 or sys_flag & _HOST_FLAGS or body_size < 0
        or size > available or body_end + 3 > end
    ):  # fmt: skip
        return None
    topic_end = body_end + 1 + buf[body_end]
    properties_at = topic_end + 2
    if properties_at > end or properties_at + (buf[topic_end] << 8 | buf[topic_end + 1]) != end:
        return None
    body = bytes(buf[body_at:body_end])
    if check_crc and crc32(body) & 0x7FFFFFFF != crc:
        return None
    return _message(
        bytes(buf[body_end + 1 : topic_end]), queue_id, flag, queue_offset, physical_offset, size,
        sys_flag, born_ms, born, store_ms, store, reconsume_times, prepared, body,
        bytes(buf[properties_at:end]),
    )  # fmt: skip


def _message(
    topic: bytes,
    queue_id: int,
    flag: int,
    queue_offset: int,
    physical_offset: int,
    size: int,
    sys_flag: int,
    born_timestamp_ms: int,
    born_host: bytes,
    store_timestamp_ms: int,
    store_host: bytes,
    reconsume_times: int,
    prepared_offset: int,
    stored_body: bytes,
    properties_text: bytes,
    *,
    unpack: bool = True,
) -> MessageExt:
    properties = decode_properties(properties_text)
    # A master's checksum is no part of the message.
    properties.pop(CHECKSUM, None)
    properties.pop(PropertyName.CRC32, None)
    by_offset = host_offset_msg_id(store_host, physical_offset)
    value = properties.get
    body, unpack_error = unpack_body(stored_body, sys_flag) if unpack else (stored_body, "")
    # Positional arguments are faster, and this runs for every message that is read.
    return MessageExt(
        _topic_text(topic),
        queue_id,
        queue_offset,
        physical_offset,
        size,
        body,
        value(PropertyName.TAGS, ""),
        split_keys(value(PropertyName.KEYS, "")),
        properties,
        flag,
        sys_flag,
        born_timestamp_ms,
        store_timestamp_ms,
        host_text(born_host),
        host_text(store_host),
        reconsume_times,
        prepared_offset,
        value(PropertyName.UNIQ_KEY, by_offset),
        by_offset,
        "",
        unpack_error,
    )


def decode_records(body: Buffer) -> list[MessageExt]:
    """Decode consecutive records, such as the body of a pull's reply.

    A compressed body is returned as stored if the decompressed ones would otherwise exceed
    `MAX_DECOMPRESSED_BYTES` together.

    Raises:
        RecordError: as `decode_record`.
    """
    messages: list[MessageExt] = []
    at, end, plain_bytes = 0, len(body), 0
    while at < end:
        message = _decode_v4(body, at, check_crc=True) or decode_record(body, at)
        if message.sys_flag & SysFlag.COMPRESSED:
            if plain_bytes + len(message.body) <= MAX_DECOMPRESSED_BYTES:
                plain_bytes += len(message.body)
            else:
                where = _layout(body, at)
                message.body = bytes(body[where.body_at : where.body_end])
                message.unpack_error = (
                    f"bodies of over {MAX_DECOMPRESSED_BYTES} bytes when decompressed in one answer"
                )
        messages.append(message)
        at += message.store_size
    return messages


def decode_as_stored(body: Buffer) -> list[MessageExt]:
    """Decode consecutive records as `decode_records` does, but decompress no body."""
    messages: list[MessageExt] = []
    at = 0
    while at < len(body):
        has_head = len(body) - at >= _HEAD.size
        if has_head and _HEAD.unpack_from(body, at)[7] & SysFlag.COMPRESSED:
            messages.append(_decode_any(body, at, check_crc=True, unpack=False))
        else:
            messages.append(decode_record(body, at))
        at += messages[-1].store_size
    return messages


def _layout(buf: Buffer, at: int) -> _Layout:
    """Find the parts of a record and check all lengths."""
    available = len(buf) - at
    if at < 0 or available < MIN_RECORD_BYTES:
        raise RecordError(f"{available} bytes at byte {at} are too few")
    head = _HEAD.unpack_from(buf, at)
    size, magic, sys_flag = head[0], head[1], head[7]
    if magic not in (MAGIC_V1, MAGIC_V2):
        raise RecordError(f"magic 0x{magic:08X} at byte {at} is unknown")
    end = at + size
    store_timestamp_at = at + _HEAD.size + (20 if sys_flag & SysFlag.BORN_HOST_V6 else 8)
    tail_at = store_timestamp_at + 8 + (20 if sys_flag & SysFlag.STORE_HOST_V6 else 8)
    body_at = tail_at + _TAIL.size
    prefix = 1 if magic == MAGIC_V1 else 2
    if size > available or body_at + prefix + 2 > end:
        raise RecordError(f"size {size} at byte {at} does not fit ({available} bytes there)")
    body_size: int = _TAIL.unpack_from(buf, tail_at)[2]
    body_end = body_at + body_size
    if body_size < 0 or body_end + prefix + 2 > end:
        raise RecordError(f"body size {body_size} at byte {at} does not fit")
    topic_at = body_end + prefix
    topic_end = topic_at + int.from_bytes(buf[body_end:topic_at])
    properties_at = topic_end + 2
    if properties_at > end or properties_at + int.from_bytes(buf[topic_end:properties_at]) != end:
        raise RecordError(f"topic and properties sizes at byte {at} do not fit")
    return _Layout(
        head, store_timestamp_at, tail_at, body_at, body_end, topic_at, topic_end, properties_at,
        end,
    )  # fmt: skip


def _check_crc(buf: Buffer, where: _Layout) -> None:
    crc = crc32(buf[where.body_at : where.body_end]) & 0x7FFFFFFF
    if crc != where.head[2]:
        raise RecordError(f"body CRC 0x{crc:08X} differs from the stored 0x{where.head[2]:08X}")
