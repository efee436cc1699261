"""Messages whose bodies need a compression library that this Python lacks."""

from typing import NoReturn, override

from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.message.compression import installation_for

from .errors import MissingLibrary


class UnreadableMessage(MessageExt):
    """A message whose `body` and `value` raise `MissingLibrary`; no handler or loop gets it."""

    __slots__ = ()

    def error(self) -> MissingLibrary:
        """Return the error of its delivery."""
        return MissingLibrary(
            f"message {self.msg_id} of {self.topic} is compressed, and its library is missing",
            f"Install it: {installation_for(self.unpack_error)}",
        )

    @property
    @override
    def body(self) -> NoReturn:
        raise self.error()

    @body.setter
    def body(self, body: bytes) -> None:
        self._raw_body = body  # type: ignore[misc]  # another name of the slot

    @override
    def __repr__(self) -> str:
        return f"MessageExt(topic={self.topic!r}, msg_id={self.msg_id!r}, {self.unpack_error})"

    __eq__, __hash__ = object.__eq__, object.__hash__


def guard_body(message: MessageExt) -> MessageExt:
    """Make a message unreadable if a missing library has caused its `unpack_error`."""
    if installation_for(message.unpack_error):
        message.__class__ = UnreadableMessage
    return message


def check_readable(subject: MessageExt | list[MessageExt]) -> None:
    """Raise the error of an unreadable message, or of the first one in a batch."""
    for message in subject if isinstance(subject, list) else [subject]:
        if isinstance(message, UnreadableMessage):
            raise message.error()
