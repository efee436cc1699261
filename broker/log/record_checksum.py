"""The checksum of all but the body of a master's record, as its last property. No I/O.

RocketMQ's own CRC covers only the body. The property's value also names the record's position and
store time. Other servers copy the property like any other, and such a copy is unchecked, not
damaged. docs/internals/formats.md has the bytes.
"""

import struct
from typing import Final

from ledgermq.base.checksum import crc32
from ledgermq.compiled import twin_in
from ledgermq.remoting.message import MAX_PROPERTIES_BYTES, SysFlag
from ledgermq.remoting.message.properties import CHECKSUM, CHECKSUMS

_NAME: Final = f"{CHECKSUM}\x01".encode()
_NAMES: Final = tuple(f"{name}\x01".encode() for name in CHECKSUMS)
# The end of both names; a rare first byte is found fastest.
NAME_END: Final = _NAME[-2:]
_PLACE_DIGITS, _CRC_DIGITS = 16, 8
# The property before `sealed` has filled it in.
_BLANK: Final = _NAME + b"0" * (_PLACE_DIGITS + _CRC_DIGITS) + b"\x02"
CHECKSUM_BYTES: Final = len(_BLANK)
_CRC_AT: Final = -_CRC_DIGITS - 1
# Fields of a record; see docs/internals/upstream/message-format.md §1.
_POS_AND_FLAG, _LONG, _SIZE = struct.Struct(">28xQi"), struct.Struct(">Q"), struct.Struct(">I")
_STORE_TIME_AT, _BODY_AT, _V6_EXTRA_BYTES = 56, 88, 12


def without_checksums(properties: bytes) -> bytes:
    """Remove each such property; a sender may have forwarded one."""
    if NAME_END not in properties:
        return properties
    return b"\x02".join(one for one in properties.split(b"\x02") if not one.startswith(_NAMES))


def with_blank(properties: bytes) -> bytes:
    """Return the properties that a master stores: with a place for the checksum, if it fits."""
    properties = without_checksums(properties)
    end = _BLANK if not properties or properties.endswith(b"\x02") else b"\x02" + _BLANK
    return properties + end if len(properties) + len(end) <= MAX_PROPERTIES_BYTES else properties


def without_last(properties: bytes) -> bytes:
    """Return stored properties without what `with_blank` has added; a copy needs that room."""
    at = len(properties) - CHECKSUM_BYTES
    is_last = at >= 0 and properties.startswith(_NAMES, at) and (not at or properties[at - 1] == 2)
    return properties[:at] if is_last else properties


def _value(record: bytes) -> bytes | None:
    """Return the right value of the property; None: the record does not end with one."""
    at = len(record) - CHECKSUM_BYTES
    if at <= _BODY_AT or not record.startswith(_NAMES, at):
        return None
    pos, flag = _POS_AND_FLAG.unpack_from(record)
    born_extra = _V6_EXTRA_BYTES if flag & SysFlag.BORN_HOST_V6 else 0
    body_at = _BODY_AT + born_extra + (_V6_EXTRA_BYTES if flag & SysFlag.STORE_HOST_V6 else 0)
    body_end = body_at + _SIZE.unpack_from(record, body_at - _SIZE.size)[0]
    if body_end >= at:
        return None
    place = (pos << 16 | _LONG.unpack_from(record, _STORE_TIME_AT + born_extra)[0] & 0xFFFF) % 2**64
    return b"%016x%08x" % (place, crc32(record[:body_at] + record[body_end:at]))


@twin_in("_record")
def sealed(record: bytes) -> bytes:
    """Fill in the checksum of a complete record whose properties are from `with_blank`."""
    value = _value(record)
    return record if value is None else record[: -len(value) - 1] + value + b"\x02"


@twin_in("_record")
def is_damaged(record: bytes) -> bool:
    """Whether a record has a checksum that was made for it, and that no longer matches."""
    value = _value(record)
    if value is None or record[_CRC_AT - _PLACE_DIGITS : _CRC_AT] != value[:_PLACE_DIGITS]:
        return False
    return record[_CRC_AT:-1] != value[_PLACE_DIGITS:]
