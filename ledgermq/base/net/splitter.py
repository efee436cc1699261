"""Splits a byte stream into frames that start with their length. No I/O."""

from ledgermq.base.errors import FrameError
from ledgermq.compiled import twin_in

# A TLS connection starts with these two bytes.
_TLS_HANDSHAKE = 0x1603
# The first four bytes of a PROXY protocol header, version 1 and 2.
_PROXY_HEADERS = (int.from_bytes(b"PROX"), int.from_bytes(b"\r\n\r\n"))
_PROXY_RULE = "only brokers and mqproxy accept, and only from proxyProtocolTrustedAddresses"


class FrameSplitter:
    """Collects received chunks and returns whole frames.

    Attributes:
        max_frame_bytes: a longer frame is refused; may be changed between two calls.
        received_bytes: the size of the partially received frame, including its length field.

    Invariant: the buffer holds the start of one frame, never more than `max_frame_bytes`
    plus one received chunk.
    """

    def __init__(self, max_frame_bytes: int, refusal: str) -> None:
        """`refusal` is the end of the error message for a frame that is too long."""
        self.max_frame_bytes = max_frame_bytes
        self._refusal = refusal
        # For errors: the setting that turns TLS on, and who accepts a PROXY header.
        self.tls_mode, self.proxy_rule = "tls.server.mode", _PROXY_RULE
        self._chunks: list[bytes] = []
        self.received_bytes = 0
        # Bytes needed for the next frame; avoids joining a large frame's chunks repeatedly.
        self._need = 4

    @property
    def frame_bytes(self) -> int:
        """Length of the partially received frame; 0 while it is unknown."""
        return self._need - 4

    @property
    def missing_bytes(self) -> int:
        """Missing bytes of that frame."""
        return self._need - self.received_bytes

    def feed(self, data: bytes) -> list[bytes]:
        """Add received bytes; return the frames that they complete, without their lengths.

        Raises:
            FrameError: a frame is too long; close the connection, the stream is unusable.
        """
        frames: list[bytes] = []
        at = 0
        if self.received_bytes:
            if len(data) < self.missing_bytes:
                self._chunks.append(data)
                self.received_bytes += len(data)
                return frames
            if self.frame_bytes:
                # Only this frame is joined, so that no byte is copied twice.
                first, at = memoryview(self._chunks[0]), self.missing_bytes
                frames.append(b"".join([first[4:], *self._chunks[1:], memoryview(data)[:at]]))
            else:
                data = b"".join([*self._chunks, data])
            self._chunks.clear()
            self._need, self.received_bytes = 4, 0
        at = split_frames(data, at, self.max_frame_bytes, frames)
        if at < len(data):
            self._chunks.append(data[at:])
            self.received_bytes = len(data) - at
            if self.received_bytes >= 4:
                self._need += self._checked(int.from_bytes(data[at : at + 4]))
        return frames

    def _checked(self, size: int) -> int:
        if size <= self.max_frame_bytes:
            return size
        if size >> 16 == _TLS_HANDSHAKE:
            raise FrameError(
                f"it starts a TLS handshake, and this port serves none. See {self.tls_mode}"
            )
        if size in _PROXY_HEADERS:
            raise FrameError(f"it starts a PROXY header, which {self.proxy_rule}")
        raise FrameError(
            f"frame of {size} bytes is over the limit of {self.max_frame_bytes} {self._refusal}"
        )


@twin_in("_frames")
def split_frames(data: bytes, at: int, max_frame_bytes: int, frames: list[bytes]) -> int:
    """Add the frames from byte `at` on; return where the first partial or oversized one is."""
    end = len(data)
    while end - at >= 4:
        size = int.from_bytes(data[at : at + 4])
        if size > max_frame_bytes or at + 4 + size > end:
            break
        frames.append(data[at + 4 : at + 4 + size])
        at += 4 + size
    return at
