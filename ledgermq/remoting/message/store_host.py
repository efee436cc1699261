"""Replaces the store host of records, for clients that dial it. No I/O."""

import struct
from typing import Final

from .types import SysFlag

# Positions in a record: docs/internals/upstream/message-format.md §1.
_START: Final = struct.Struct(">i32si")  # size, other fields, system flag
_STORE_HOST_AT: Final = 64
_V4_BYTES, _V6_BYTES = 8, 20
_BORN_V6, _STORE_V6 = int(SysFlag.BORN_HOST_V6), int(SysFlag.STORE_HOST_V6)


def store_host_span(sys_flag: int) -> tuple[int, int]:
    """Return where the store host begins and ends in a record with this system flag."""
    begin = _STORE_HOST_AT + (_V6_BYTES - _V4_BYTES if sys_flag & _BORN_V6 else 0)
    return begin, begin + (_V6_BYTES if sys_flag & _STORE_V6 else _V4_BYTES)


def with_store_host(records: bytes, host: bytes) -> bytes:
    """Return verified records with another packed store host, of either IP version."""
    changed, at = bytearray(records), 0
    while at < len(changed):
        size, others, sys_flag = _START.unpack_from(changed, at)
        begin, end = store_host_span(sys_flag)
        changed[at + begin : at + end] = host
        if growth := len(host) - (end - begin):
            _START.pack_into(changed, at, size + growth, others, sys_flag ^ _STORE_V6)
        at += max(size, end) + growth
    return bytes(changed)
