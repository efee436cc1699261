"""Encodes the header blocks of responses, without HPACK's dynamic table."""

from typing import Final
from urllib.parse import quote

from .call import GrpcStatus

_MAX_TEXT_BYTES: Final = 1024
# All printable ASCII except the percent sign.
_PLAIN: Final = " !\"#$&'()*+,-./:;<=>?@[\\]^_`{|}~"


def field(name: str, value: str) -> bytes:
    """Encode a header field as a literal."""
    return b"\0%b%b" % (_text(name), _text(value))


def _text(text: str) -> bytes:
    data = text.encode()
    if len(data) < 0x7F:
        return b"%c%b" % (len(data), data)
    rest = len(data) - 0x7F
    # Two further bytes hold 14 bits.
    return b"\x7f%c%c%b" % (rest & 0x7F | 0x80, rest >> 7, data)


def trailers(status: GrpcStatus, text: str = "") -> bytes:
    """Return the trailers, which carry the status of the call."""
    if not status:  # OK; naming an enum member is slow
        return _OK
    message = quote(text[:_MAX_TEXT_BYTES], safe=_PLAIN)
    return field("grpc-status", str(int(status))) + field("grpc-message", message)


_OK: Final = field("grpc-status", "0")
# The first byte is ":status: 200" of the static table.
HEADERS: Final = b"\x88" + field("content-type", "application/grpc")
NOT_GRPC: Final = field(":status", "415") + field("content-type", "text/plain")
NOT_GRPC_TEXT: Final = b"This port serves gRPC clients of RocketMQ 5.\n"
