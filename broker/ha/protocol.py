"""The frames between a master and its slaves, on haListenPort. No I/O.

A slave sends positions in the log, int64 each: the first one says from where it needs the log,
later ones up to where it has it. The master sends parts of the log: position (int64), size (int32),
bytes. A part of size 0 is a heartbeat. Each side closes a connection that is silent for
`SILENCE_S`.

If the master has `ANNOUNCE` in its runtime information, a slave that reads parcels sends
`READS_PARCELS` and its broker id (int64) before its first position.

Source: HAService and HAConnection of RocketMQ 4.9.5, DefaultHAClient of 5.3.3.
"""

import struct
from collections.abc import Iterator
from typing import Final

from ledgermq.base.errors import LedgerMQError
from ledgermq.dledger.errors import CallerError

HEARTBEAT_S: Final = 5.0
SILENCE_S: Final = 20.0
# Size of the parts that a master sends; a Java slave reads at most 4 MiB at once.
PART_BYTES: Final = 32 << 10
POSITION_BYTES: Final = 8
ANNOUNCE: Final = "lmqAnnounceParcels"
# In the place of the slave's first position in the log, which is never that high.
READS_PARCELS: Final = b"LMQPARCL"
_MAX_PART_BYTES = 16 << 20
_POSITION = struct.Struct(">q")
_HEAD = struct.Struct(">qi")


class ReplicationError(LedgerMQError):
    """The other side sent something wrong; the slave connects again."""


class DifferentLogError(CallerError):
    """The logs of master and slave differ, so the slave must stop."""


def encode_position(pos: int) -> bytes:
    """A slave's report."""
    return _POSITION.pack(pos)


def decode_position(data: bytes) -> int:
    """The position in a slave's report.

    Raises:
        ReplicationError: no log has it.
    """
    (pos,) = _POSITION.unpack(data)
    if pos < 0:
        raise ReplicationError(f"position {pos} is negative: this is no slave")
    return int(pos)


def encode_part(pos: int, data: bytes = b"") -> bytes:
    """The bytes of the log from `pos` on; without data a heartbeat."""
    return _HEAD.pack(pos, len(data)) + data


class PartDecoder:
    """Cuts what a master sends into parts."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """(position, bytes) of the parts that are complete with `data`.

        Raises:
            ReplicationError: the other side is no master.
        """
        self._buffer += data
        while len(self._buffer) >= _HEAD.size:
            pos, size = _HEAD.unpack_from(self._buffer)
            if pos < 0 or not 0 <= size <= _MAX_PART_BYTES:
                raise ReplicationError(f"a part of {size} bytes at {pos}: this is no master")
            end = _HEAD.size + size
            if len(self._buffer) < end:
                return
            part = bytes(self._buffer[_HEAD.size : end])
            del self._buffer[:end]
            yield pos, part


def first_to_send(asked: int, begin: int, end: int) -> int:
    """The position from which a master with the log from `begin` to `end` sends.

    A slave that asks for 0 has nothing. It gets all of the log, where upstream sends the last file.

    Raises:
        ReplicationError: the master does not have what the slave needs.
    """
    if asked == 0:
        return begin
    if asked < begin:
        raise ReplicationError(
            f"it needs the log from {asked} on, which begins at {begin}: older files were removed."
            " Remove the slave's store, so that it copies all"
        )
    if asked > end:
        raise ReplicationError(
            f"it has the log up to {asked}, which ends at {end}: this master has lost messages, or"
            " the slave has the store of another one"
        )
    return asked
