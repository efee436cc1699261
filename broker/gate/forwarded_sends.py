"""Rewrites the frames of forwarded sends and of their responses, and matches them. No I/O.

Forwarded sends get negative opaques, which no other request of a node has.
`compiled/_forwarded_sends.pyx` is the twin. It leaves more kinds of unusual JSON.
"""

import struct
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from ledgermq.compiled import twin_in
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.forwarding import FORWARDING_FIELDS
from ledgermq.remoting.headers.base import Int32

_CODES = frozenset({RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE})
# Larger requests go through the gate, which checks them against the limits of the leader.
_MAX_HEADER_BYTES = 64 << 10
_MAX_FRAME_BYTES = 1 << 20
_MAX_OPAQUE = 2**31 - 1
# Length of the rest of the frame, length of the JSON header.
_lengths = struct.Struct(">II").pack


class _Header(msgspec.Struct, gc=False, omit_defaults=True):
    """The header of a send. It is stricter than `frame.decode`, so no node fails to read it."""

    code: int
    extFields: dict[str, str]
    language: str | None = None
    version: Int32 = 0
    opaque: Int32 = 0
    flag: int = 0
    remark: str | None = None


_decode, _encode = msgspec.json.Decoder(_Header).decode, msgspec.json.Encoder().encode


class Origin(NamedTuple):
    """The client of some sends, and until when they may wait for a leader."""

    client: Connection
    deadline_ms: int


@twin_in("_forwarded_sends", encode_json=_encode)
class ForwardedSends:
    """The sends that are in flight to the leader.

    Attributes:
        size: bytes of their frames.
    """

    def __init__(self) -> None:
        self.size = 0
        self._number = 0
        # By the opaque on the link; see `pop`.
        self._sends: dict[int, tuple[Origin, int, bytes]] = {}

    def __len__(self) -> int:
        """Return the number of sends."""
        return len(self._sends)

    def add(
        self,
        origin: Origin,
        frames: list[bytes],
        fields: dict[str, str],
        admits: Callable[[str, bytes], bool] | None = None,
    ) -> tuple[bytes, list[int]]:
        """Add frames, up to the first that is not a usual two-way send of a client.

        With access control, `admits` says whether the client at an address may send a frame.

        Returns:
            The bytes for the leader, with `fields` added to each send, and the new opaques.
        """
        parts: list[bytes] = []
        opaques: list[int] = []
        for frame in frames:
            # The first byte is 0 for JSON; any other value makes the header seem far too long.
            body_at = 4 + int.from_bytes(frame[:4])
            if body_at > _MAX_HEADER_BYTES or not body_at <= len(frame) <= _MAX_FRAME_BYTES:
                break
            try:
                header = _decode(frame[4:body_at])
            except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
                break
            was_forwarded = not FORWARDING_FIELDS.isdisjoint(header.extFields)
            if header.code not in _CODES or header.flag or was_forwarded:
                break
            if admits is not None and not admits(origin.client.remote, frame):
                break
            self._number = self._number % _MAX_OPAQUE + 1
            self._sends[-self._number] = origin, header.opaque, frame
            self.size += len(frame)
            header.opaque, header.extFields = -self._number, fields | header.extFields
            head, body = _encode(header), frame[body_at:]
            parts += _lengths(4 + len(head) + len(body), len(head)), head, body
            opaques.append(header.opaque)
        return b"".join(parts), opaques

    def pop(self, opaque: int) -> tuple[Origin, int, bytes] | None:
        """Remove a send; return its origin, and the client's opaque and frame."""
        send = self._sends.pop(opaque, None)
        if send is not None:
            self.size -= len(send[2])
        return send

    def complete(
        self, frames: list[bytes], at: int
    ) -> tuple[dict[Connection, list[bytes]], list[int]]:
        """Remove the sends that `frames[at:]` acknowledge, up to the first other frame.

        Returns:
            The response frames for each client, and the opaques of the removed sends.
        """
        responses: dict[Connection, list[bytes]] = {}
        opaques: list[int] = []
        for frame in frames[at:]:
            # A frame with a body is no response to a send, and its body may contain any text.
            has_body = len(frame) != 4 + int.from_bytes(frame[:4])
            if has_body or not frame.startswith(b'{"code":0,', 4):
                break
            before, _, rest = frame.rpartition(b',"opaque":-')
            digits, _, after = rest.partition(b",")
            send = self.pop(-int(digits)) if digits.isdigit() else None
            if send is None:
                break
            head = b'%b,"opaque":%d,%b' % (before[4:], send[1], after)
            response = _lengths(4 + len(head), len(head)) + head
            responses.setdefault(send[0].client, []).append(response)
            opaques.append(-int(digits))
        return responses, opaques
