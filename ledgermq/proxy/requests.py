"""Parses the requests of gRPC clients, and limits their size. No I/O."""

from collections.abc import Sequence, Sized
from functools import lru_cache
from itertools import chain
from typing import Final

from google.protobuf.message import DecodeError, Message
from msgspec import Struct
from msgspec.structs import replace

from ledgermq.client.subscription import ALL, SQL, TAG
from ledgermq.compiled import twin_in
from ledgermq.remoting.bodies.lite import MAX_LIST_BYTES

from .config import ProxyConfig
from .names import MAX_CACHED_NAMES
from .schema import pb, to_ms
from .status import Code, Rejection

# Limits requests that carry no message body: parsed, a request can be 30 times as large.
_MAX_REQUEST_BYTES: Final = 1 << 20
# Maximum number of messages in one send or acknowledgement.
_MAX_ENTRIES: Final = 1024
# JSON needs up to six bytes for a character, and a broker closes the connection, which clients
# share, after a header of more than 1 MiB.
_MAX_FIELD_CHARS: Final = 64 << 10
# Caches keep no longer requests.
MAX_CACHED_BYTES: Final = 1024
_SQL_FILTER: Final = 2
# The number and the length of a receive's field `attempt_id` with a UUID.
_ATTEMPT_ID, _UUID_CHARS = b"\x42\x24", 36


def parse[Request: Message](kind: type[Request], data: bytes) -> Request:
    """Parse a client's request.

    Raises:
        Rejection: it is malformed or too large.
    """
    most = MAX_LIST_BYTES if kind is pb.SyncLiteSubscriptionRequest else _MAX_REQUEST_BYTES
    if len(data) > most and kind is not pb.SendMessageRequest:
        reason = f"the {kind.__name__} has {len(data)} bytes; the limit is {most}"
        raise Rejection(Code.BAD_REQUEST, reason)
    try:
        return kind.FromString(data)
    except DecodeError as e:
        raise Rejection(Code.BAD_REQUEST, f"the request cannot be parsed: {e}") from e


class ReceiveRequest(Struct, gc=False):
    """A `ReceiveMessageRequest`; `wait_ms` is its long polling timeout, if it has one."""

    group: str
    topic: str
    broker_name: str
    queue_id: int
    filter_kind: str
    expression: str
    batch_size: int
    invisible_ms: int
    wait_ms: int | None
    auto_renew: bool
    attempt_id: str


def read_receive(data: bytes) -> ReceiveRequest:
    """Parse a receive; see `parse`. A client repeats it with a new attempt id as its last field."""
    at = len(data) - _UUID_CHARS
    if len(data) <= MAX_CACHED_BYTES and data.endswith(_ATTEMPT_ID, 0, max(at, 0)):
        known, attempt_id = _read_start(data[: at - len(_ATTEMPT_ID)]), data[at:]
        if known is not None and attempt_id.isascii():
            return replace(known, attempt_id=attempt_id.decode())
    return _parse_receive(data)


@lru_cache(maxsize=MAX_CACHED_NAMES)
def _read_start(data: bytes) -> ReceiveRequest | None:
    try:
        return _parse_receive(data)
    except Rejection:
        return None  # it may end within a field


def _parse_receive(data: bytes) -> ReceiveRequest:
    request = parse(pb.ReceiveMessageRequest, data)
    queue = request.message_queue
    return ReceiveRequest(
        request.group.name,
        queue.topic.name,
        queue.broker.name,
        queue.id,
        *read_filter(request.filter_expression),
        request.batch_size,
        to_ms(request.invisible_duration),
        to_ms(request.long_polling_timeout) if request.HasField("long_polling_timeout") else None,
        request.auto_renew,
        checked_field("attempt id", request.attempt_id),
    )


def read_filter(expression: pb.FilterExpression) -> tuple[str, str]:
    """Return the kind and the expression of a `Subscription`."""
    return SQL if expression.type == _SQL_FILTER else TAG, expression.expression or ALL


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


def checked_invisible_ms(invisible_ms: int, min_ms: int, config: ProxyConfig) -> int:
    """Return an invisible duration in ms; reject one that is out of range."""
    max_ms = config.max_invisible_time_mills
    if not min_ms <= invisible_ms <= max_ms:
        reason = f"an invisible duration of {invisible_ms} ms; give {min_ms} to {max_ms} ms"
        raise Rejection(Code.ILLEGAL_INVISIBLE_TIME, reason)
    return invisible_ms
