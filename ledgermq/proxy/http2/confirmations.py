"""Finds out which responses a client has received: it acknowledges a PING that follows them."""

from collections.abc import Callable
from typing import Final

from . import frames
from .stream import Stream

# With more streams that wait for the next PING, the oldest is never confirmed.
_MAX_WAITING: Final = 10_000


class Confirmations:
    """The unconfirmed responses of one connection; one PING is in flight at a time.

    Attributes:
        is_implied: the peer may not acknowledge the PING, so a sent response counts as received.
    """

    def __init__(self) -> None:
        self.is_implied = False
        # By stream id: those that no PING follows yet, and those before the PING in flight.
        self._waiting: dict[int, tuple[Stream, Callable[[], None]]] = {}
        self._pinged: dict[int, Callable[[], None]] = {}
        # The payload of the PING in flight; b"": there is none.
        self._payload = b""
        self._count = 0

    def __bool__(self) -> bool:
        return bool(self._waiting or self._pinged)

    @property
    def needs_ping(self) -> bool:
        """Whether `ping` may return a frame."""
        return bool(self._waiting) and not self._payload

    def add(self, stream: Stream, on_received: Callable[[], None]) -> None:
        """Await the confirmation of a stream's output; replaces an earlier wait without a PING."""
        self._waiting[stream.id] = stream, on_received
        if len(self._waiting) > _MAX_WAITING:
            del self._waiting[next(iter(self._waiting))]

    def forget(self, stream_id: int) -> None:
        """Never confirm a stream, because its call has failed."""
        self._waiting.pop(stream_id, None)
        self._pinged.pop(stream_id, None)

    def ping(self) -> bytes:
        """Return the PING frame that must follow the output so far; b"" if none is needed."""
        if not self.needs_ping:
            return b""
        sent = [number for number, (stream, _) in self._waiting.items() if not stream.pending]
        if not sent:
            return b""
        self._pinged = {number: self._waiting.pop(number)[1] for number in sent}
        if self.is_implied:
            self._confirm()
            return b""
        self._count += 1
        self._payload = self._count.to_bytes(8, "big")
        return frames.frame(frames.PING, 0, 0, self._payload)

    def acknowledged(self, payload: bytes) -> bool:
        """Process the acknowledgement of a PING; return whether it was the awaited one."""
        if payload != self._payload:
            return False
        self._confirm()
        return True

    def _confirm(self) -> None:
        pinged, self._pinged, self._payload = self._pinged, {}, b""
        for on_received in pinged.values():
            on_received()
