"""The handle with which a client recalls a delayed message.

Source: RecallMessageHandle of RocketMQ.
"""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from typing import NamedTuple, Self

_VERSION = "v1"


class RecallHandle(NamedTuple):
    """Identifies a delayed message; the response to its send contains the handle.

    Attributes:
        topic: the topic of the message.
        broker_name: the name of the broker group that stores the message.
        due_ms: when it is due, as text.
        unique_key: the sender's id of the message.
    """

    topic: str
    broker_name: str
    due_ms: str
    unique_key: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read a handle.

        Raises:
            ValueError: the text is not a recall handle.
        """
        try:
            version, *parts = urlsafe_b64decode(text).decode().split(" ")
        except binascii.Error, ValueError:
            version, parts = "", []
        if version != _VERSION or len(parts) != len(cls._fields):
            raise ValueError("it is not from the response to a send")
        if not parts[2].isdecimal():
            raise ValueError(f"{parts[2]!r} is no time")
        return cls(*parts)

    def text(self) -> str:
        """Return the text for the client."""
        return urlsafe_b64encode(" ".join((_VERSION, *self)).encode()).decode()


def handles_at(handle: str, broker_names: Iterable[str]) -> dict[str, str]:
    """Return the handles of a message's copies at these broker groups, by group."""
    return {
        name: RecallHandle.parse(handle)._replace(broker_name=name).text() for name in broker_names
    }
