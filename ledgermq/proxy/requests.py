"""Parses the requests of gRPC clients, and limits their size. No I/O."""

from collections.abc import Sequence, Sized
from itertools import chain
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message
from msgspec import Struct

from ledgermq.compiled import twin_in

from .config import ProxyConfig
from .schema import pb, to_ms
from .status import Code, Rejection

Request = TypeVar("Request", bound=Message)

# Limits requests that carry no message body: parsed, a request can be 30 times as large.
_MAX_REQUEST_BYTES: Final = 1 << 20
# Maximum number of messages in one send or acknowledgement.
_MAX_ENTRIES: Final = 1024
# JSON needs up to six bytes for a character, and a broker closes the connection, which clients
# share, after a header of more than 1 MiB.
_MAX_FIELD_CHARS: Final = 64 << 10


def parse(kind: type[Request], data: bytes) -> Request:
    """Parse a client's request.

    Raises:
        Rejection: it is malformed or too large.
    """
    if len(data) > _MAX_REQUEST_BYTES and kind is not pb.SendMessageRequest:
        reason = f"the {kind.__name__} has {len(data)} bytes; the limit is {_MAX_REQUEST_BYTES}"
        raise Rejection(Code.BAD_REQUEST, reason)
    try:
        return kind.FromString(data)
    except DecodeError as e:
        raise Rejection(Code.BAD_REQUEST, f"the request cannot be parsed: {e}") from e


class AckRequest(Struct, gc=False):
    """An `AckMessageRequest`; each entry is a message id and a receipt handle."""

    group: str
    topic: str
    entries: list[tuple[str, str]]


def read_ack(data: bytes) -> AckRequest:
    """Parse an ack; see `parse`."""
    request = parse(pb.AckMessageRequest, data)
    entries = [(entry.message_id, entry.receipt_handle) for entry in request.entries]
    found = AckRequest(request.group.name, request.topic.name, entries)
    # Depending on its version, protobuf returns such a text as bytes.
    if not all(isinstance(text, str) for text in chain((found.group, found.topic), *entries)):
        raise Rejection(Code.BAD_REQUEST, "the request cannot be parsed: a text is not UTF-8")
    return found


class UsualAcks(Struct, gc=False):
    """Requests of one consumer group and topic that acknowledge one message each."""

    group: str
    topic: str
    message_ids: list[str]
    handles: list[str]


@twin_in("_grpc_requests", UsualAcks=UsualAcks)
def read_usual_acks(requests: Sequence[bytes]) -> UsualAcks:  # noqa: ARG001
    """Read the first encoded `AckMessageRequest`s, as far as they fit; pure Python reads none."""
    return UsualAcks("", "", [], [])


def check_entries(entries: Sized) -> None:
    """Reject a send or an acknowledgement that has no message, or too many."""
    if not 0 < len(entries) <= _MAX_ENTRIES:
        reason = f"the request has {len(entries)} messages; send 1 to {_MAX_ENTRIES} per request"
        raise Rejection(Code.BAD_REQUEST, reason)


def checked_field(name: str, text: str) -> str:
    """Return a client's text for the header of a request to a broker; reject a long one."""
    if len(text) > _MAX_FIELD_CHARS:
        reason = f"the {name} has {len(text)} characters; the limit is {_MAX_FIELD_CHARS}"
        raise Rejection(Code.BAD_REQUEST, reason)
    return text


def checked_invisible_ms(duration: pb.Time, min_ms: int, config: ProxyConfig) -> int:
    """Return an invisible duration in ms; reject one that is out of range."""
    invisible_ms, max_ms = to_ms(duration), config.max_invisible_time_mills
    if not min_ms <= invisible_ms <= max_ms:
        reason = f"an invisible duration of {invisible_ms} ms; give {min_ms} to {max_ms} ms"
        raise Rejection(Code.ILLEGAL_INVISIBLE_TIME, reason)
    return invisible_ms
