"""Requests that a follower forwards to the leader: the fields it adds, and the size limit."""

import msgspec

from . import header_json
from .command import RemotingCommand, next_opaque, response
from .connection import Connection
from .frame import MAX_FRAME_BYTES
from .response_codes import ResponseCode

# Header fields that the forwarding node adds.
FIELD_PREFIX = "lmq"
# The request was forwarded once; it must not be forwarded again.
HOP_FIELD = f"{FIELD_PREFIX}Hop"
# Address of the client that sent the request.
CLIENT_FIELD = f"{FIELD_PREFIX}Client"
# How long the request may still wait for a leader, ms.
HOLD_FIELD = f"{FIELD_PREFIX}HoldMs"
# "1": the request was forwarded before, and the connection was lost before its answer came.
# A relay appends a unique key for a send without one, and begins with "0" in the first attempt.
REPEAT_FIELD = f"{FIELD_PREFIX}Repeat"
# The access key with which the client signed; the node signs the forwarded request itself.
ACCOUNT_FIELD = f"{FIELD_PREFIX}Account"
FORWARDING_FIELDS = frozenset({HOP_FIELD, CLIENT_FIELD, HOLD_FIELD, REPEAT_FIELD, ACCOUNT_FIELD})

# A character needs up to 6 bytes in JSON. The properties of a message have at most 32,767 bytes,
# and the other fields are short.
_JSON_BYTES = 6
# A request with larger header fields or a larger body is not forwarded, and gets MESSAGE_ILLEGAL.
_MAX_FIELDS_BYTES = _JSON_BYTES * (64 << 10)
_MAX_BODY_BYTES = MAX_FRAME_BYTES - _MAX_FIELDS_BYTES - (64 << 10)


def client_address(connection: Connection, command: RemotingCommand) -> str:
    """Address of the client, "ip:port", also when another node forwarded its request."""
    return command.field(CLIENT_FIELD) or connection.remote


def with_fields(command: RemotingCommand, fields: dict[str, str]) -> RemotingCommand:
    """Copy a request with a new opaque and further header fields."""
    raw = command.raw_ext if b":" in command.raw_ext else b""
    copy = RemotingCommand(
        command.code,
        # The new fields come first, where the fast path of sends looks for them.
        None if raw else {**fields, **command.ext, **fields},
        command.body,
        opaque=next_opaque(),
        flag=command.flag,
        language=command.language,
        version=command.version,
    )
    if raw:
        copy.set_raw_ext(msgspec.json.encode(fields)[:-1] + b"," + raw[1:], header_json.decode_ext)
    return copy


def max_fields_bytes(command: RemotingCommand) -> int:
    """The most bytes that the header fields of a request need in a frame."""
    return len(command.raw_ext) or _JSON_BYTES * sum(
        len(name) + len(value) for name, value in command.ext.items()
    )


def refuse_oversized(command: RemotingCommand) -> RemotingCommand | None:
    """The refusal of a request that is too large to be held or forwarded; None when it fits.

    A frame over the limit would make the leader close the connection that all clients of this node
    share.
    """
    fields_bytes = max_fields_bytes(command)
    if fields_bytes <= _MAX_FIELDS_BYTES and len(command.body) <= _MAX_BODY_BYTES:
        return None
    return response(
        ResponseCode.MESSAGE_ILLEGAL,
        f"header fields of up to {fields_bytes} bytes and a body of {len(command.body)} bytes: at"
        f" most {_MAX_FIELDS_BYTES} and {_MAX_BODY_BYTES} are taken",
    )
