"""The events that `Session` reports to its connection."""

from typing import NamedTuple

from .stream import Stream


class Opened(NamedTuple):
    """A call has started."""

    stream: Stream


class Received(NamedTuple):
    """A message is complete."""

    stream: Stream
    message: bytes


class RequestOver(NamedTuple):
    """The client sends no further message."""

    stream: Stream


class MemoryNeeded(NamedTuple):
    """The rest of a long message waits until `Session.grant` lets the client send it."""

    stream: Stream


class Drained(NamedTuple):
    """The pending messages of a stream have been sent."""

    stream: Stream


class Ended(NamedTuple):
    """A call ended early: the client cancelled it, timed out, or violated the protocol."""

    stream: Stream


class Faulty(NamedTuple):
    """The client violated the protocol; the text is logged after the client's address."""

    text: str


Event = Opened | Received | RequestOver | MemoryNeeded | Drained | Ended | Faulty
