"""What a client may make this server hold or do."""

from dataclasses import dataclass
from typing import Final

from .frames import ConnectionFault, ErrorCode

# A message has a body of up to 4 MiB, and properties.
_MESSAGE_BYTES: Final = (4 << 20) + (64 << 10)


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits for each connection.

    Attributes:
        message_bytes: of one message; a longer one ends its call with RESOURCE_EXHAUSTED.
        header_bytes: of a header block, in all its frames.
        header_fields: in a header block.
        streams: open at the same time; further ones are refused, and clients wait with them.
        unfinished_ms: for the first message of a call, for one that has begun, and until the client
            takes something of an answer.
        idle_ms: without a stream; then the connection is closed.
        silent_ms: without a byte, though the client was asked with a PING; then it is closed, too.
    """

    message_bytes: int = _MESSAGE_BYTES
    header_bytes: int = 32 << 10
    header_fields: int = 128
    streams: int = 1000
    unfinished_ms: int = 60_000
    idle_ms: int = 120_000
    silent_ms: int = 120_000


class CallMemory:
    """Limits what the running calls of all connections hold of their requests.

    Attributes:
        used_bytes: what they hold.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.used_bytes = 0
        self._limit_bytes = limit_bytes

    def use(self, size: int) -> bool:
        """Count bytes of a call; return whether it may go on."""
        self.used_bytes += size
        return self.used_bytes <= self._limit_bytes


class Allowance:
    """Limits frames that give work and bring nothing, such as pings and quick resets.

    Each takes one from a supply. Time and answers fill it again: clients measure with pings how
    fast they receive.
    """

    _MOST: Final = 2000
    _PER_MS: Final = 0.1
    _PER_ANSWER: Final = 10

    def __init__(self, now_ms: int) -> None:
        self._left: float = self._MOST
        self._since_ms = now_ms

    def take(self, now_ms: int, what: str) -> None:
        """Accept a frame.

        Raises:
            ConnectionFault: there were too many.
        """
        if self._left < 1:
            self._left = min((now_ms - self._since_ms) * self._PER_MS, self._MOST)
            self._since_ms = now_ms
            if self._left < 1:
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"sends too many {what}")
        self._left -= 1

    def restore(self) -> None:
        """Fill the supply a little, because a client gets an answer."""
        if self._left < self._MOST:
            self._left += self._PER_ANSWER
