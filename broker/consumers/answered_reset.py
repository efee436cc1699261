"""Recognises a reset of offsets that an operator's command has sent before."""

from typing import NamedTuple

from ledgermq.base.clock import mono_ms
from ledgermq.broker.state.offset_keys import FlatOffsets
from ledgermq.remoting.headers.offset import InvokeResetOffsetRequest

# Longest time between two requests of one command.
_REPEAT_MS = 1000


class AnsweredReset(NamedTuple):
    """An offset reset to which this node has responded.

    Attributes:
        forwarded: a follower passed the request on.
        offsets: the new offsets of the group.
    """

    header: InvokeResetOffsetRequest
    forwarded: bool
    at_ms: int
    offsets: FlatOffsets
    body: bytes

    def is_repeated(self, header: InvokeResetOffsetRequest, forwarded: bool) -> bool:
        """Whether an operator's command has sent this request before, to another node.

        Java's mqadmin sends it to each write alias of a group, one right after the other. The
        consumers must get the new offsets only once: Java's pause for 10 s each time.
        """
        is_recent = mono_ms() - self.at_ms < _REPEAT_MS
        return is_recent and header == self.header and (forwarded or self.forwarded)
