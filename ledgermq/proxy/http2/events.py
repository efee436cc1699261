"""The events that `Session` reports to its connection."""

from dataclasses import dataclass

from .stream import Stream


@dataclass(slots=True)
class Opened:
    """A call has started."""

    stream: Stream


@dataclass(slots=True)
class Received:
    """A message is complete."""

    stream: Stream
    message: bytes


@dataclass(slots=True)
class RequestOver:
    """The client sends no further message."""

    stream: Stream


@dataclass(slots=True)
class MemoryNeeded:
    """The rest of a long message waits until `Session.grant` lets the client send it."""

    stream: Stream


@dataclass(slots=True)
class Drained:
    """The pending messages of a stream have been sent."""

    stream: Stream


@dataclass(slots=True)
class Ended:
    """A call ended early: the client cancelled it, timed out, or violated the protocol."""

    stream: Stream


@dataclass(slots=True)
class Faulty:
    """The client violated the protocol; the text is logged after the client's address."""

    text: str


Event = Opened | Received | RequestOver | MemoryNeeded | Drained | Ended | Faulty
