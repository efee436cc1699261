"""What the bytes of a client bring; `Session` returns it."""

from typing import NamedTuple

from .stream import Stream


class Opened(NamedTuple):
    """A call began."""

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
    """The client has taken the messages that waited."""

    stream: Stream


class Ended(NamedTuple):
    """A call ended before its answer: the client gave it up, or did something wrong."""

    stream: Stream


class Faulty(NamedTuple):
    """The client did something wrong; the text continues "127.0.0.1 …"."""

    text: str


Event = Opened | Received | RequestOver | MemoryNeeded | Drained | Ended | Faulty
