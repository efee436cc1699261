"""Encodes the most frequent responses by hand; `protobuf` would take three times as long."""

from typing import Final

from ledgermq.compiled import twin_in

from . import pb, set_ms

_OK: Final = 20000
_SMALL: Final = [bytes((n,)) for n in range(0x80)]


def _varint(value: int) -> bytes:
    if value < 0x80:
        return _SMALL[value]
    data = bytearray()
    while value >= 0x80:
        data.append(value & 0x7F | 0x80)
        value >>= 7
    data.append(value)
    return bytes(data)


_ACK_STATUS: Final = pb.AckMessageResponse(status=pb.Status(code=_OK)).SerializeToString()
_ACK_ENTRY: Final = pb.AckMessageResultEntry(status=pb.Status(code=_OK)).SerializeToString()
# The response and its entry have their status in the same field.
_SENT: Final = pb.SendResultEntry(status=pb.Status(code=_OK, message="SEND_OK")).SerializeToString()


@twin_in("_grpc_responses")
def acknowledged(message_id: str, handle: str) -> bytes:
    """Return the `AckMessageResponse` for one successful ack."""
    id_, text = message_id.encode(), handle.encode()
    entry = b"\n%b%b\x12%b%b%b" % (_varint(len(id_)), id_, _varint(len(text)), text, _ACK_ENTRY)
    return b"%b\x12%b%b" % (_ACK_STATUS, _varint(len(entry)), entry)


@twin_in("_grpc_responses")
def sent(message_id: str, offset: int) -> bytes:
    """Return the `SendMessageResponse` for one stored message; `offset` is not negative."""
    id_ = message_id.encode()
    entry = b"%b\x12%b%b\x20%b" % (_SENT, _varint(len(id_)), id_, _varint(offset))
    return b"%b\x12%b%b" % (_SENT, _varint(len(entry)), entry)


@twin_in("_grpc_responses")
def delivered_at(ms: int) -> bytes:
    """Return the `ReceiveMessageResponse` that ends a call, with a time in ms since 1970."""
    response = pb.ReceiveMessageResponse()
    set_ms(response.delivery_timestamp, ms)
    return response.SerializeToString()
