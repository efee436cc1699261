"""Messages on their way into a log, and what becomes of them."""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec import Struct

from ledgermq.base.errors import PeerError
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.response_codes import NOT_LEADER

# New messages: (topic, queue id) -> their tags codes.
Arrivals = dict[tuple[str, int], list[int]]


@dataclass(slots=True)
class OutgoingRecord:
    """A message to append; the log adds offsets, store time and CRC.

    Attributes:
        topic: existing topic.
        queue_id: 0-based.
        body: as the client sent it, compressed or not.
        properties: name, byte 1, value, byte 2 for each; UTF-8, at most 32,767 bytes.
        flag: the application's number, stored unchanged.
        sys_flag: bits of upstream's MessageSysFlag; 0x10 must fit the length of `born_host`.
        born_timestamp_ms: client's clock, ms since 1970.
        born_host: address (4 or 16 bytes) and port (int32) of the client, as in a record.
        reconsume_times: deliveries that failed so far.
        prepared_transaction_offset: physical offset of the half message, else 0.
    """

    topic: str
    queue_id: int
    body: bytes
    properties: bytes
    flag: int
    sys_flag: int
    born_timestamp_ms: int
    born_host: bytes
    reconsume_times: int = 0
    prepared_transaction_offset: int = 0


class AppendResult(Struct, gc=False):
    """The position of a committed message.

    Attributes:
        queue_offset: 0-based position in its queue.
        physical_offset: byte of the log where the record begins.
        status: code of the answer. With any code but SUCCESS the record is written, but its fsync
            or its copy to a slave was not finished in time.
    """

    queue_offset: int
    physical_offset: int
    status: int = ResponseCode.SUCCESS


OnDone = Callable[[AppendResult | PeerError], None]
# Called once: with None after the commit, else with the error.
OnWritten = Callable[[PeerError | None], None]


def not_leader() -> PeerError:
    """The refusal of a node that does not lead; clients refresh their routes on it."""
    return PeerError(
        ResponseCode.SERVICE_NOT_AVAILABLE,
        f"{NOT_LEADER}this node does not lead its group; ask a name server for the route again",
    )
