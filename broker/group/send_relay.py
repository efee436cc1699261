"""Forwards the sends of one read to the leader in one write, and their responses back.

A frame only gets another opaque and the fields of a forwarded request, so no command object, task
or callback exists for a send that succeeds. Every other outcome goes to the `Gate`, which treats it
like that of any forwarded request.
"""

import struct
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import msgspec

from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import next_opaque
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.base import Int32
from ledgermq.remoting.pending_calls import Outcome

SEND_CODES = frozenset(
    {RequestCode.SEND_MESSAGE, RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE}
)
# Larger requests go through the gate, which checks them against the limits of the leader.
_MAX_HEADER_BYTES = 64 << 10
_MAX_FRAME_BYTES = 1 << 20
# Length of the rest of the frame, length of the JSON header.
_lengths = struct.Struct(">II").pack
_OPAQUE = b',"opaque":'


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


class SendRelay:
    """The sends that are in flight to the leader.

    Attributes:
        size: bytes of their frames.
    """

    def __init__(
        self,
        on_outcome: Callable[[Origin, bytes, Outcome], None],
        on_responses: Callable[[], None],
    ) -> None:
        """Start empty.

        Args:
            on_outcome: gets the client's frame of each send that `respond` does not complete.
            on_responses: is called after `respond` has completed sends.
        """
        self._on_outcome = on_outcome
        self._on_responses = on_responses
        # Opaque on the link -> origin, opaque and frame of the client.
        self._sends: dict[int, tuple[Origin, int, bytes]] = {}
        self.size = 0

    def __len__(self) -> int:
        """Return the number of sends in flight."""
        return len(self._sends)

    def forward(
        self,
        link: Connection,
        origin: Origin,
        frames: list[bytes],
        fields: dict[str, str],
        timeout_ms: int,
    ) -> int:
        """Forward frames with `fields` added, up to the first that is no usual two-way send.

        Returns:
            The number of forwarded frames.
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
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
                break
            merged = fields | header.extFields
            was_forwarded = len(merged) < len(fields) + len(header.extFields)
            if header.code not in SEND_CODES or header.flag or was_forwarded:
                break
            code, opaque = header.code, next_opaque()
            self._sends[opaque] = origin, header.opaque, frame
            header.opaque, header.extFields = opaque, merged
            head, body = _encode(header), frame[body_at:]
            parts += _lengths(4 + len(head) + len(body), len(head)), head, body
            opaques.append(opaque)
        if opaques:
            self.size += sum(map(len, frames[: len(opaques)]))
            settle = partial(self._settle, opaques)
            link.call_all(b"".join(parts), opaques, code, timeout_ms, settle)
        return len(opaques)

    def respond(self, link: Connection, frames: list[bytes], at: int) -> int:
        """Pass successful responses on to their clients; return the position of the first other."""
        responses: dict[Connection, list[bytes]] = defaultdict(list)
        opaques: list[int] = []
        for n in range(at, len(frames)):
            frame = frames[n]
            before, _, rest = frame.rpartition(_OPAQUE)
            digits, _, after = rest.partition(b",")
            # A frame with a body is no response to a send, and its body may contain any text.
            has_body = len(frame) != 4 + int.from_bytes(frame[:4])
            if has_body or not frame.startswith(b'{"code":0,', 4) or not digits.isdigit():
                break
            send = self._sends.pop(int(digits), None)
            if send is None:
                break
            origin, opaque, request = send
            head = b"%b%b%d,%b" % (before[4:], _OPAQUE, opaque, after)
            responses[origin.client] += _lengths(4 + len(head), len(head)), head
            opaques.append(int(digits))
            self.size -= len(request)
        if opaques:
            link.forget_calls(opaques)
            for client, parts in responses.items():
                client.send_bytes(b"".join(parts), is_last=True)
            self._on_responses()
        return at + len(opaques)

    def _settle(self, opaques: list[int], outcome: Outcome) -> None:
        """Handle a decoded response to one send of a batch, or the error that ends all of them."""
        if isinstance(outcome, Exception):
            ended = opaques.copy()
            opaques.clear()  # the link reports the error once for each send
        else:
            ended = [outcome.opaque]
        for opaque in ended:
            if send := self._sends.pop(opaque, None):
                origin, _, request = send
                self.size -= len(request)
                self._on_outcome(origin, request, outcome)
