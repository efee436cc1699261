"""Finds the messages of a topic that repeat another, and tells their causes apart. No I/O."""

import struct
from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from ledgermq import MessageExt
from ledgermq.tooling.report.figures import MS
from ledgermq.tooling.report.record import Span, TopicAudit

# Big-endian and unsigned, so that the bytes sort as the numbers do.
_PACKED = struct.Struct(">3Q")
_MASK = (1 << 64) - 1


class _Send(NamedTuple):
    """A stored message. With hashes of 64 bits, 500,000 messages collide with a chance of 10^-8."""

    content: int
    born_ns: int
    msg_id: int


class Duplicates:
    """The messages of one topic, in about 70 bytes each.

    Args:
        unconfirmed: the times in which a broker could store a send without a response.
        shift_ns: added to a time of the wall clock, it gives the time of the run's clock.
    """

    def __init__(self, unconfirmed: Sequence[Span], shift_ns: int) -> None:
        self._unconfirmed = unconfirmed
        self._shift_ns = shift_ns
        self._sends: list[bytes] = []

    def add(self, message: MessageExt) -> None:
        """Add a message; they may come in any order."""
        send = _Send(
            hash((message.key, *message.keys, message.tag, message.body)),
            max(0, message.born_timestamp_ms * MS + self._shift_ns),
            hash(message.msg_id),
        )
        self._sends.append(_PACKED.pack(*(number & _MASK for number in send)))

    def count_into(self, topic: TopicAudit) -> None:
        """Add the duplicates to the audit of the topic."""
        self._sends.sort()
        sends = (_Send(*_PACKED.unpack(packed)) for packed in self._sends)
        for _, copies in groupby(sends, lambda send: send.content):
            previous = next(copies)
            ids = {previous.msg_id}
            for send in copies:  # noqa: B031 (it continues after the first copy)
                if send.msg_id in ids:
                    topic.retried += 1
                elif self._may_have_failed(previous):
                    topic.resent += 1
                else:
                    topic.sent_twice += 1
                ids.add(send.msg_id)
                previous = send

    def _may_have_failed(self, send: _Send) -> bool:
        """Whether the program may have got an error for a send, although it was stored."""
        return any(span.begun_ns <= send.born_ns <= span.ended_ns for span in self._unconfirmed)
