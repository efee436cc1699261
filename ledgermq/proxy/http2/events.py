"""The events that `Session` reports to its connection."""

from msgspec import Struct

from .stream import Stream


class Opened(Struct):
    """A call has started."""

    stream: Stream


class OpenedWhole(Struct):
    """Calls with the same headers have started, and the only request of each has arrived.

    Attributes:
        streams: theirs.
        requests: the `request` of each stream.
        data_bytes: the total payload size of their DATA frames.
        end: the position after their last frame in the received bytes.
    """

    streams: list[Stream]
    requests: list[bytes]
    data_bytes: int
    end: int


class Received(Struct):
    """A message is complete."""

    stream: Stream
    message: bytes


class RequestOver(Struct):
    """The client sends no further message."""

    stream: Stream


class MemoryNeeded(Struct):
    """The rest of a long message waits until `Session.grant` lets the client send it."""

    stream: Stream


class Drained(Struct):
    """The pending messages of a stream have been sent."""

    stream: Stream


class Ended(Struct):
    """A call ended early: the client cancelled it, timed out, or violated the protocol."""

    stream: Stream


class Faulty(Struct):
    """The client violated the protocol; the text is logged after the client's address."""

    text: str


Event = Opened | OpenedWhole | Received | RequestOver | MemoryNeeded | Drained | Ended | Faulty
