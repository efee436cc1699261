"""A message as a row of the outbox. No I/O."""

from hashlib import blake2b
from typing import NamedTuple

from msgspec import Struct

from ledgermq.client.outgoing import Outgoing
from ledgermq.client.result import MessageQueue

# The columns of a new row, or other parameters of a statement.
type Values = dict[str, object]


class Row(Struct, gc=False):
    """What the sender reads of a row.

    Attributes:
        lane: rows of one lane are sent in the order of their ids.
        attempts: the failed ones.
        size: the bytes of the properties and the body.
    """

    id: int
    msg_id: str
    queue: str | None
    lane: int
    attempts: int
    flag: int
    size: int
    properties: bytes
    body: bytes

    def fixed_queue(self, topic: str) -> MessageQueue | None:
        """Return the queue that the application has chosen, if any."""
        if self.queue is None:
            return None
        queue_id, broker_name = self.queue.split(" ", 1)
        return MessageQueue(topic, broker_name, int(queue_id))


class State(NamedTuple):
    """The times by which an outbox is monitored, in ms since 1970.

    Attributes:
        due_ms: when the first of all rows was or will be due; None without rows.
        until_ms: the end of the last lease; None if no sender has ever worked.
    """

    due_ms: int | None
    until_ms: int | None

    def age_s(self, now_ms: int) -> float:
        """Return the age of the oldest due row; 0 if none is due."""
        return 0 if self.due_ms is None else max(now_ms - self.due_ms, 0) / 1000

    def unattended_s(self, now_ms: int) -> float:
        """Return for how long no sender has worked, as far as the tables show."""
        return self.age_s(now_ms) if self.until_ms is None else (now_ms - self.until_ms) / 1000


def lane_of(name: str) -> int:
    """Return a hash of 64 bits, so that collations and long keys do not matter."""
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), signed=True)


def new_row(out: Outgoing, queue: MessageQueue | None, now_ms: int, due_ms: int | None) -> Values:
    """Return the columns of a message; one with `due_ms` is delayed, and has its own lane."""
    lane = lane_of(f"{out.topic} {out.key}" if out.key and due_ms is None else out.msg_id)
    properties = out.properties.encode()
    return {
        "msg_id": out.msg_id,
        "topic": out.topic,
        "queue": queue and f"{queue.queue_id} {queue.broker_name}",
        "lane": lane,
        "held_lane": None if due_ms is None else lane,
        "due_ms": max(now_ms, due_ms or 0),
        "wake_ms": 0 if due_ms is None else max(now_ms, due_ms),
        "attempts": 0,
        "error": None,
        "flag": out.flag,
        "size": len(properties) + len(out.body),
        "properties": properties,
        "body": out.body,
    }
