"""Assembles a header block from its frames (RFC 9113 §4.3, §6.2 and §6.10)."""

from typing import Final

from . import frames
from .frames import ConnectionFault, ErrorCode, wrong, wrong_size

_MAX_FRAMES: Final = 16
_PRIORITY_BYTES: Final = 5


class HeaderBlock:
    """The header block that a client is sending.

    Attributes:
        is_open: whether it continues in the next frame, which then must be CONTINUATION.
        ends_stream: whether the client ends the stream with it.
    """

    def __init__(self, max_bytes: int) -> None:
        self.is_open = False
        self.ends_stream = False
        self._max_bytes = max_bytes
        self._stream_id = 0
        self._parts: list[bytes] = []

    def begin(self, flags: int, stream_id: int, payload: bytes) -> bytes | None:
        """Process a HEADERS frame; return the block if it is complete."""
        if not stream_id & 1:
            raise wrong("opens a stream with an even number")
        if flags & frames.PADDED:
            payload = frames.without_padding(payload)
        if flags & frames.HAS_PRIORITY:
            check_priority(stream_id, payload[:_PRIORITY_BYTES])
            payload = payload[_PRIORITY_BYTES:]
        self.ends_stream = bool(flags & frames.END_STREAM)
        if flags & frames.END_HEADERS and len(payload) <= self._max_bytes:
            return payload
        self.is_open = True
        self._stream_id = stream_id
        self._parts = []
        return self._add(flags, payload)

    def extend(self, flags: int, stream_id: int, payload: bytes) -> bytes | None:
        """Process a CONTINUATION frame; return the block if it is complete."""
        if not self.is_open or stream_id != self._stream_id:
            raise wrong("continues headers that it has not started")
        return self._add(flags, payload)

    def _add(self, flags: int, payload: bytes) -> bytes | None:
        self._parts.append(payload)
        if len(self._parts) > _MAX_FRAMES or sum(map(len, self._parts)) > self._max_bytes:
            text = f"sends headers of more than {self._max_bytes} bytes or {_MAX_FRAMES} frames"
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, text)
        if not flags & frames.END_HEADERS:
            return None
        self.is_open = False
        return b"".join(self._parts)


def check_priority(stream_id: int, payload: bytes) -> None:
    """Check a priority, which has no effect here.

    Raises:
        ConnectionFault: it is malformed.
    """
    if len(payload) != _PRIORITY_BYTES:
        raise wrong_size("sends a priority of an invalid length")
    if int.from_bytes(payload[:4], "big") & frames.MAX_ID == stream_id:
        raise wrong("makes a stream depend on itself")
