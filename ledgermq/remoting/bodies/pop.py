# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""Bodies of batch acknowledgements, assignments, request modes and stuck keys."""

from collections.abc import Iterator

import msgspec

from .base import Body
from .stats import MessageQueue

PULL_MODE = "PULL"
POP_MODE = "POP"
# A list of stuck keys omits further keys.
MAX_STUCK_KEYS = 100
MAX_FAILURES = 256


class BatchAck(Body):
    """Messages of one pop from one queue.

    Attributes:
        topic: without the prefix of a retry topic.
        retry: "0": from the topic itself, "1": from the retry topic.
        start_offset: queue offset for bit 0.
        pop_time: ms since 1970.
        bits: base64 of the acknowledged offsets; byte 0 has the bits 0 to 7, the lowest first.
    """

    consumer_group: str = msgspec.field(name="c", default="")
    topic: str = msgspec.field(name="t", default="")
    retry: str = msgspec.field(name="r", default="0")
    start_offset: int = msgspec.field(name="so", default=0)
    queue_id: int = msgspec.field(name="q", default=0)
    revive_queue_id: int = msgspec.field(name="rq", default=0)
    pop_time: int = msgspec.field(name="pt", default=0)
    invisible_time: int = msgspec.field(name="it", default=0)
    bits: str = msgspec.field(name="b", default="")


class BatchAckRequest(Body):
    """Request 200151."""

    always_plain = True

    broker_name: str = ""
    acks: list[BatchAck] = []

    @classmethod
    def each_ack(cls, body: bytes) -> Iterator[BatchAck]:
        """Decode the acks one at a time; call `check_size` first. Raises what `decode` raises."""
        try:
            parts = None if b"$" in body else msgspec.json.decode(body, type=_RawAcks).acks
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            parts = None
        if parts is None:  # fastjson's dialect, or its references
            return iter(cls.decode(body).acks)
        return map(BatchAck.decode, map(bytes, parts))


class _RawAcks(msgspec.Struct):
    acks: list[msgspec.Raw] = []


class BatchFailure(BatchAck):
    """Messages of one unordered pop whose handlers have failed in the same way.

    Attributes:
        delay_ms: before their next delivery; None: they become dead letters now.
    """

    delay_ms: int | None = None
    error: str = ""


class FailuresRequest(Body):
    """Request 77054, ledgermq; it names at most `MAX_FAILURES` messages.

    Like acks, failures of messages whose invisible time has expired have no effect.
    """

    always_plain = True

    acks: list[BatchFailure] = []


class AssignmentRequest(Body):
    """Request 400.

    Attributes:
        strategy_name: "AVG" or "AVG_BY_CIRCLE".
        message_model: "CLUSTERING" or "BROADCASTING".
    """

    topic: str = ""
    consumer_group: str = ""
    client_id: str = ""
    strategy_name: str = ""
    message_model: str = "CLUSTERING"


class QueueAssignment(Body):
    """A queue, and how to read it; queue id -1: any queue of that broker."""

    message_queue: MessageQueue
    mode: str = PULL_MODE


class AssignmentResponse(Body):
    """Reply of 400; None: the client keeps the queues that it has."""

    message_queue_assignments: list[QueueAssignment] | None = None


class RequestMode(Body):
    """Request 401: how the consumers of a group read a topic.

    Attributes:
        mode: "PULL" or "POP".
        pop_share_queue_num: each consumer also pops from the queues of so many other ones; 0 or
            less: from all.
    """

    topic: str = ""
    consumer_group: str = ""
    mode: str = PULL_MODE
    pop_share_queue_num: int = 0


class StuckKeyInfo(Body):
    """A key and its first unfinished message; the client's `StuckKey` explains the fields."""

    key: str = ""
    topic: str = ""
    queue_id: int = 0
    offset: int = 0
    message_id: str = ""
    age_ms: int = 0
    waiting: int = 0
    failures: int = 0
    error: str = ""


class StuckKeyList(Body):
    """Response to 77053."""

    always_plain = True

    keys: list[StuckKeyInfo] = []
