"""Size and store time of a stored record, read from its first bytes. No I/O.

Source: docs/internals/upstream/message-format.md §1.
"""

import struct
from typing import Final

from ledgermq.remoting.message.record import MAGIC_V1, MAGIC_V2, MIN_RECORD_BYTES, Buffer
from ledgermq.remoting.message.types import SysFlag

# Size, magic, physical offset.
START: Final = struct.Struct(">II20xq")
MAGICS: Final = (MAGIC_V1, MAGIC_V2)
_SYS_FLAG_AT = 36
_STORE_TIME_AT = 56
_V6_EXTRA_BYTES = 12
# Bytes that `store_time_ms` needs.
HEAD_BYTES: Final = _STORE_TIME_AT + _V6_EXTRA_BYTES + 8


def size_of(data: Buffer) -> int:
    """Size of the record that `data` begins with; 0: it begins with no record."""
    if len(data) < START.size:
        return 0
    size: int
    size, magic, _ = START.unpack_from(data)
    return size if magic in MAGICS and size >= MIN_RECORD_BYTES else 0


def store_time_ms(head: Buffer) -> int | None:
    """Store time (ms since 1970) of the record that begins with `head`; None: not a record."""
    if not size_of(head):
        return None
    sys_flag = int.from_bytes(head[_SYS_FLAG_AT : _SYS_FLAG_AT + 4])
    at = _STORE_TIME_AT + (_V6_EXTRA_BYTES if sys_flag & SysFlag.BORN_HOST_V6 else 0)
    return int.from_bytes(head[at : at + 8]) or None
