"""Limits on the memory and the work that clients can cause."""

from dataclasses import dataclass
from typing import Final

from .frames import ConnectionFault, ErrorCode

# A message has a body of up to 4 MiB, and properties.
_MESSAGE_BYTES: Final = (4 << 20) + (64 << 10)


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits for each connection.

    Attributes:
        message_bytes: maximum size of a message; a longer one gets RESOURCE_EXHAUSTED.
        header_bytes: maximum size of a header block, in all its frames.
        header_fields: maximum number of fields in a header block.
        streams: maximum number of open streams; clients queue further calls.
        unfinished_ms: timeout for the first message of a call, for the rest of a partly received
            message, and for a client that reads nothing of a response.
        idle_ms: a connection without a stream is closed after this time.
        silent_ms: a connection is closed if nothing arrives for this long, despite a PING.
    """

    message_bytes: int = _MESSAGE_BYTES
    # Larger headers close the connection; more fields end the call.
    header_bytes: int = 32 << 10
    header_fields: int = 128
    streams: int = 10_000
    unfinished_ms: int = 60_000
    idle_ms: int = 120_000
    silent_ms: int = 120_000


@dataclass(slots=True)
class CallMemory:
    """Limits the memory for the requests of all running calls.

    Attributes:
        free_bytes: what is left; negative if the limit is exceeded.
    """

    free_bytes: int


class Allowance:
    """A token bucket for frames that cause work but carry no request, such as pings and resets.

    Each such frame takes a token. Time refills an empty bucket, and so do responses: clients
    send pings to measure their bandwidth.

    Attributes:
        responses: the number of responses since the last refill.
    """

    # The burst of such frames, and the refills by time and by response. An excess closes the
    # connection.
    _CAPACITY: Final = 2000
    _PER_MS: Final = 0.1
    _PER_RESPONSE: Final = 10

    def __init__(self, now_ms: int) -> None:
        self.responses = 0
        self._left: float = self._CAPACITY
        self._since_ms = now_ms

    def take(self, now_ms: int, what: str) -> None:
        """Take a token for a frame.

        Raises:
            ConnectionFault: there were too many.
        """
        if self._left < 1:
            earned = (now_ms - self._since_ms) * self._PER_MS + self.responses * self._PER_RESPONSE
            self._left, self._since_ms, self.responses = min(earned, self._CAPACITY), now_ms, 0
            if self._left < 1:
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"sends too many {what}")
        self._left -= 1
