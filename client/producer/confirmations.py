"""Reads the replies that confirm sends in one step each, without building commands."""

from typing import Literal

import msgspec

from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.send import SendMessageResponse

from .delivery import Delivery

# Other clients share the connection, and their replies can be large.
_SEARCHED_BYTES = 512


class _Confirmation(msgspec.Struct, gc=False):
    """The JSON header of a response with SEND_OK."""

    code: Literal[0]
    flag: Literal[1]
    opaque: int
    extFields: SendMessageResponse


_decode = msgspec.json.Decoder(_Confirmation, strict=False).decode


def take_confirmations(connection: Connection, frames: list[bytes], first: int) -> int:
    """The `FastPath` of a producer; all other replies take the connection's general path."""
    if frames[first].find(b'"msgId"', 0, _SEARCHED_BYTES) < 0:
        return first
    take = connection.calls.take
    for at in range(first, len(frames)):
        try:
            reply = _decode(frames[at][4:])
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            return at
        if (delivery := take(reply.opaque, Delivery)) is None:
            return at
        delivery.confirm(reply.extFields)
    return len(frames)
