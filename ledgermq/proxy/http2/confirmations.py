"""Finds out which responses a client has received: it acknowledges a PING that follows them."""

from collections.abc import Callable
from typing import Final

from . import frames
from .stream import Stream

# With more streams that wait for the next PING, the oldest is never confirmed.
_MAX_WAITING: Final = 10_000
_PING_HEAD: Final = frames.frame(frames.PING, 0, 0, bytes(8))[: frames.HEAD_BYTES]


class Confirmations:
    """The unconfirmed responses of one connection; one PING is in flight at a time.

    Attributes:
        is_implied: the peer may not acknowledge the PING, so a sent response counts as received.
        needs_ping: `ping` may return a frame.
    """

    def __init__(self) -> None:
        self.is_implied = self.needs_ping = False
        # By stream id: those that no PING follows yet, and those before the PING in flight.
        self._waiting: dict[int, tuple[Stream, Callable[[], None]]] = {}
        self._pinged: dict[int, Callable[[], None]] = {}
        # The payload of the PING in flight; b"": there is none.
        self._payload = b""
        self._count = 0

    def __bool__(self) -> bool:
        return bool(self._waiting or self._pinged)

    def add(self, stream: Stream, on_received: Callable[[], None]) -> None:
        """Await the confirmation of a stream's output; replaces an earlier wait without a PING."""
        self._waiting[stream.id] = stream, on_received
        self.needs_ping = not self._payload
        if len(self._waiting) > _MAX_WAITING:
            del self._waiting[next(iter(self._waiting))]

    def forget(self, stream_id: int) -> None:
        """Never confirm a stream, because its call has failed."""
        self._waiting.pop(stream_id, None)
        self._pinged.pop(stream_id, None)

    def ping(self) -> bytes:
        """Return the PING frame that must follow the output so far, or b"", if `needs_ping`."""
        for number, (stream, on_received) in list(self._waiting.items()):
            if not stream.pending:
                self._pinged[number] = on_received
                del self._waiting[number]
        if self.is_implied or not self._pinged:
            self._confirm()
            return b""
        self._count += 1
        self._payload, self.needs_ping = self._count.to_bytes(8, "big"), False
        return _PING_HEAD + self._payload

    def acknowledged(self, payload: bytes) -> bool:
        """Process the acknowledgement of a PING; return whether it was the awaited one."""
        if payload != self._payload:
            return False
        self._confirm()
        return True

    def _confirm(self) -> None:
        pinged, self._pinged, self._payload = self._pinged, {}, b""
        self.needs_ping = bool(self._waiting)
        for on_received in pinged.values():
            on_received()
