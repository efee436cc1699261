"""Message properties: their text format, their names, and the hash of tags.

Source: docs/internals/upstream/message-format.md §3 and §5.
"""

import struct
from collections.abc import Mapping
from typing import Final

from ledgermq.base.errors import CallerError
from ledgermq.compiled import twin_in

_NAME_END: Final = "\x01"
_VALUE_END: Final = "\x02"

# The property in which mqproxy names the client of a send. Unlike a `PropertyName`, programs may
# pass it on with the other properties of a received message.
GRPC_SENDER: Final = "__SENDER"
# Marks the copies of a half message whose sender has finished without an outcome, or has gone.
SENDER_ENDED: Final = "__ENDED"
# A master's checksum, and its name in the records of 0.10.0, which Java refuses to send on. A
# program may forward the first one, so it is not reserved. Their length and end are the same.
CHECKSUM: Final = "__LMCRC#"
CHECKSUMS: Final = (CHECKSUM, "__CRC32#")
# Characters in each block of `java_hash_blocks`.
HASH_BLOCK_CHARS: Final = 32
_BLOCK_END = struct.Struct(f">{HASH_BLOCK_CHARS - 4}xI")
_BLOCK_FACTOR: Final = pow(31, HASH_BLOCK_CHARS, 1 << 32)
_WORD: Final = 0xFFFF_FFFF
# Any such number fits into 64 bits.
_MAX_DIGITS: Final = 18
# Up to this length a simple loop is faster than blocks.
_SHORT_TEXT_CHARS: Final = 12


def _folds(size: int) -> list[tuple[int, int, int]]:
    """Return (field width in bits, mask of every second field, factor) for each step of a fold."""
    steps: list[tuple[int, int, int]] = []
    for width_bytes in (1, 2, 4, 8, 16):
        field = (b"\xff" * min(width_bytes, 4)).rjust(2 * width_bytes, b"\0")
        mask = int.from_bytes(field * (size // (2 * width_bytes)))
        steps.append((8 * width_bytes, mask, pow(31, width_bytes, 1 << 32)))
    return steps


_FOLDED_BYTES: Final = 256 * HASH_BLOCK_CHARS
_FOLDS: Final = _folds(_FOLDED_BYTES)


class PropertyName:
    """Property names with a meaning for brokers or clients; applications may add their own."""

    KEYS: Final = "KEYS"
    TAGS: Final = "TAGS"
    WAIT: Final = "WAIT"
    UNIQ_KEY: Final = "UNIQ_KEY"
    DELAY: Final = "DELAY"
    CLUSTER: Final = "CLUSTER"
    REAL_TOPIC: Final = "REAL_TOPIC"
    REAL_QID: Final = "REAL_QID"
    RETRY_TOPIC: Final = "RETRY_TOPIC"
    ORIGIN_MESSAGE_ID: Final = "ORIGIN_MESSAGE_ID"
    RECONSUME_TIME: Final = "RECONSUME_TIME"
    MAX_RECONSUME_TIMES: Final = "MAX_RECONSUME_TIMES"
    SHARDING_KEY: Final = "__SHARDINGKEY"
    LITE_TOPIC: Final = "__LITE_TOPIC"
    TRAN_MSG: Final = "TRAN_MSG"
    PGROUP: Final = "PGROUP"
    TRANSACTION_ID: Final = "__transactionId__"
    TRANSACTION_CHECK_TIMES: Final = "TRANSACTION_CHECK_TIMES"
    TRAN_PREPARED_QUEUE_OFFSET: Final = "TRAN_PREPARED_QUEUE_OFFSET"
    CHECK_IMMUNITY_TIME_IN_SECONDS: Final = "CHECK_IMMUNITY_TIME_IN_SECONDS"
    CORRELATION_ID: Final = "CORRELATION_ID"
    REPLY_TO_CLIENT: Final = "REPLY_TO_CLIENT"
    TTL: Final = "TTL"
    MSG_TYPE: Final = "MSG_TYPE"
    PUSH_REPLY_TIME: Final = "PUSH_REPLY_TIME"
    MSG_REGION: Final = "MSG_REGION"
    TRACE_ON: Final = "TRACE_ON"
    INSTANCE_ID: Final = "INSTANCE_ID"
    MIN_OFFSET: Final = "MIN_OFFSET"
    MAX_OFFSET: Final = "MAX_OFFSET"
    CONSUME_START_TIME: Final = "CONSUME_START_TIME"
    POP_CK: Final = "POP_CK"
    FIRST_POP_TIME: Final = "1ST_POP_TIME"
    DLQ_ORIGIN_TOPIC: Final = "DLQ_ORIGIN_TOPIC"
    DLQ_ORIGIN_MESSAGE_ID: Final = "DLQ_ORIGIN_MESSAGE_ID"
    DLQ_ERROR: Final = "__DLQ_ERROR"
    EXPIRIES: Final = "__EXPIRIES"
    CRC32: Final = "__CRC32#"


def encode_properties(properties: Mapping[str, str]) -> str:
    r"""Encode properties as text: name, \x01, value, \x02; empty names and values are left out.

    Raises:
        CallerError: a name or value contains a separator.
    """
    for name, value in properties.items():
        if _VALUE_END in name or _VALUE_END in value or _NAME_END in name or _NAME_END in value:
            raise CallerError(
                f"property {name!r}={value!r} holds \\x01 or \\x02, which separate properties"
            )
    return join_properties(properties)


@twin_in("_properties")
def join_properties(properties: Mapping[str, str]) -> str:
    r"""Like `encode_properties`, but accept decoded properties, whose values may contain \x01."""
    parts: list[str] = []
    for name, value in properties.items():
        if name and value:
            parts += (name, _NAME_END, value, _VALUE_END)
    return "".join(parts)


@twin_in("_properties")
def decode_properties(text: str | bytes) -> dict[str, str]:
    r"""Decode properties that `encode_properties` or Java has written.

    The last \x02 may be missing (4.9.5 does not write it). The last value of a repeated name
    counts; entries without a name or a value are skipped. Bytes that are not UTF-8 become U+FFFD,
    as in Java: users write properties, and an invalid one must not make the message unreadable.
    """
    if isinstance(text, bytes):
        text = text.decode(errors="replace")
    properties: dict[str, str] = {}
    for piece in text.split(_VALUE_END):
        name, _, value = piece.partition(_NAME_END)
        if name and value:
            properties[name] = value
    return properties


def split_keys(text: str) -> list[str]:
    """Return the keys in a value of KEYS; as in Java and the key index, only " " separates them."""
    return [key for key in text.split(" ") if key] if text else []


def order_key(properties: Mapping[str, str]) -> str:
    """Return the key by which a consumer group orders a message; "" if it has none."""
    return properties.get(PropertyName.LITE_TOPIC) or properties.get(PropertyName.SHARDING_KEY, "")


def whole_number(text: str, otherwise: int = 0) -> int:
    """Return the number that a property holds, `otherwise` if it is none.

    `int` raises an error for thousands of digits, which a user may write.
    """
    return int(text) if len(text) <= _MAX_DIGITS and text.isdecimal() else otherwise


def java_hash(text: str) -> int:
    """Return Java's `String.hashCode`: a signed 32-bit number computed from the UTF-16 units."""
    value = 0
    if text.isascii():
        data = text.encode()
        if len(data) <= _SHORT_TEXT_CHARS:
            for unit in data:
                value = 31 * value + unit
        else:
            for block in java_hash_blocks(
                data.rjust(-(-len(data) // HASH_BLOCK_CHARS) * HASH_BLOCK_CHARS, b"\0")
            ):
                value = (value * _BLOCK_FACTOR + block) & _WORD
        value &= _WORD
    else:
        for unit in memoryview(text.encode("utf-16", "surrogatepass")).cast("H")[1:]:
            value = (31 * value + unit) & _WORD
    return value - 0x1_0000_0000 if value & 0x8000_0000 else value


def java_hash_blocks(blocks: bytes) -> list[int]:
    """Return the unsigned hash of each `HASH_BLOCK_CHARS` bytes of ASCII; fast for many blocks.

    Zero bytes before a text do not change its hash.
    """
    # The blocks are one large integer with a field per character. Each step combines all pairs of
    # neighbouring fields into fields of twice the width, until each field is a block. Fields cannot
    # overflow, because only 32 bits of wide ones are kept.
    fields = int.from_bytes(blocks)
    for width, mask, factor in _FOLDS if len(blocks) <= _FOLDED_BYTES else _folds(len(blocks)):
        fields = (fields & mask) + ((fields >> width) & mask) * factor
    return [value for (value,) in _BLOCK_END.iter_unpack(fields.to_bytes(len(blocks)))]


def expiries_of(properties: Mapping[str, str]) -> int:
    """Return how often in a row a popped message's renewed lease has expired without a report."""
    text = properties.get(PropertyName.EXPIRIES, "")
    return int(text[:9]) if text.isascii() and text.isdigit() else 0
