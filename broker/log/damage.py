"""What readers do about a damaged record in a log that no other node repairs.

A master gives the message up, and its reads pass it. A slave refuses the read, because its master
may have the message. A node of a broker group stops instead, and gets the log from its leader.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from ledgermq.base.errors import PeerError
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.remoting.codes import ResponseCode


class DamagedRecordError(PeerError):
    """Complete reads of a record have failed its check repeatedly."""

    def __init__(self, remark: str) -> None:
        super().__init__(ResponseCode.SYSTEM_ERROR, remark)


class RecordLostError(DamagedRecordError):
    """A master has just given up some carried messages; a repeated read passes them."""


class LostRecord(NamedTuple):
    """A message that a master gives up.

    Attributes:
        offset: its queue offset.
        pos: the position of its damaged bytes, which may be in a parcel.
        first_pos: its physical offset, by which a slave finds it; None: that is damaged too.
    """

    offset: int
    pos: int
    first_pos: int | None


# Takes a queue and its messages, in the order of their offsets.
OnLoss = Callable[[QueueKey, Sequence[LostRecord]], None]


async def passing_losses[T](read: Callable[[], Awaitable[T]]) -> T:
    """Repeat a read of parcels until it finds no further damage; each loss occurs only once."""
    while True:
        with suppress(RecordLostError):
            return await read()
