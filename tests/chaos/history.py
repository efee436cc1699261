"""All operations of clients during a chaos run, with their answers: the input of the checker.

Times are from one monotonic clock, in ns. Only `wall_ns` is from the wall clock, by which brokers
measure delays: a host that corrects its time runs that clock faster or slower. Without a clear
answer the outcome of an operation is UNKNOWN: it may have taken effect at any time after its begin,
or never.
"""

from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from ledgermq.local.chaos.auditing.calls import CallLog


class Queue(NamedTuple):
    """A queue of a topic; `queue_id` from 0."""

    topic: str
    queue_id: int


class Outcome(Enum):
    """Outcome of an operation for its client."""

    OK = "ok"
    FAILED = "failed"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Send:
    """An attempt to send a message; each value is sent only once.

    Attributes:
        producer: name of the producer.
        value: body of the message.
        queue: target queue.
        begun_ns: time before the request was written.
        ended_ns: time after the answer was read; meaningless if UNKNOWN.
        outcome: FAILED only if the message was certainly not stored.
        offset: queue offset in the answer, -1 without one.
    """

    producer: str
    value: str
    queue: Queue
    begun_ns: int
    ended_ns: int
    outcome: Outcome
    offset: int = -1


@dataclass(slots=True)
class Delayed:
    """A message that was sent with a delay; each value is sent only once.

    Attributes:
        begun_ns: time before the request was written.
        wall_ns: the wall clock's time at `begun_ns`.
    """

    value: str
    queue: Queue
    begun_ns: int
    wall_ns: int
    delay_ms: int
    outcome: Outcome = Outcome.UNKNOWN


@dataclass(slots=True)
class Decision:
    """A commit or a rollback that the producer has sent; OK only if the broker confirmed it."""

    commit: bool
    outcome: Outcome = Outcome.UNKNOWN


@dataclass(slots=True)
class Transaction:
    """A message that was sent in a transaction of its own; each value is sent only once.

    Attributes:
        outcome: of the half message.
        decisions: those of the producer, and its answers to the broker's questions.
    """

    value: str
    queue: Queue
    outcome: Outcome = Outcome.UNKNOWN
    decisions: list[Decision] = field(default_factory=list)

    @property
    def confirmed(self) -> set[bool]:
        """The confirmed decisions: whether they are commits."""
        return {d.commit for d in self.decisions if d.outcome is Outcome.OK}

    @property
    def possible(self) -> set[bool]:
        """The outcomes that the transaction can have; True: the message is delivered."""
        return self.confirmed or {d.commit for d in self.decisions}


@dataclass(frozen=True, slots=True)
class MaxSeen:
    """A node returned the end of a queue: the offset of its next message."""

    node: str
    as_leader: bool
    queue: Queue
    begun_ns: int
    ended_ns: int
    max_offset: int


@dataclass(frozen=True, slots=True)
class RecordSeen:
    """A node returned a message; `wall_ns` is the wall clock's time at `ended_ns`."""

    node: str
    queue: Queue
    begun_ns: int
    ended_ns: int
    wall_ns: int
    offset: int
    value: str


@dataclass(frozen=True, slots=True)
class Commit:
    """A consumer committed `offset`, the next message that its group will read."""

    group: str
    queue: Queue
    begun_ns: int
    ended_ns: int
    outcome: Outcome
    offset: int


@dataclass(frozen=True, slots=True)
class ProgressSeen:
    """A consumer queried the committed offset of its group."""

    group: str
    queue: Queue
    begun_ns: int
    ended_ns: int
    offset: int


@dataclass(frozen=True, slots=True)
class TopicMade:
    """An operator created a topic; each name is used only once."""

    topic: str
    queues: int
    outcome: Outcome


class Keyed(NamedTuple):
    """A message of a gRPC producer; `number` rises with the sends, and the key "" has no order."""

    key: str
    number: int


class Handling(NamedTuple):
    """A consumer got a message, or (`is_end`) its handler returned."""

    message: Keyed
    is_end: bool
    at_ns: int


@dataclass(slots=True)
class KeyedHistory:
    """What gRPC clients have seen; they repeat a send until it succeeds, and know no offsets.

    Attributes:
        acked: the time of each message's acknowledgement.
        failures: errors of sends that were given up, and of consumers that did not start.
        due: the messages that every group must have by now.
        handled: the events of each consumer group, in their order.
        ordered: the groups that read in order.
        dead_letters: the groups that have any.
        outages: begin and end of each fault.
        hidden_ns: the longest time that a message may wait without a fault.
        observed_ns: the time up to which the events are recorded.
    """

    acked: dict[Keyed, int] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    due: set[Keyed] = field(default_factory=set)
    handled: dict[str, list[Handling]] = field(default_factory=dict)
    ordered: set[str] = field(default_factory=set)
    dead_letters: list[str] = field(default_factory=list)
    outages: list[tuple[int, int]] = field(default_factory=list)
    hidden_ns: int = 0
    observed_ns: int = 0

    def first_deliveries(self, group: str) -> dict[Keyed, int]:
        """Return when a group first got each message."""
        return {event.message: event.at_ns for event in self.handled[group][::-1]}


@dataclass(slots=True)
class History:
    """The operations of one run, and the state of all nodes after the repair.

    Attributes:
        clock_steps: begin and end of each time in which a broker had a wrong clock.
        delivered: consumer group -> queue -> offsets of all messages that its members got.
        topics: node -> topic -> number of queues.
        replicas: node -> queue -> (offset, value) of all messages, in the order of the reads.
        awaited: the sends of the Python, Celery and gRPC clients, and their records.
    """

    sends: list[Send] = field(default_factory=list)
    delayed: list[Delayed] = field(default_factory=list)
    transactions: list[Transaction] = field(default_factory=list)
    clock_steps: list[tuple[int, int]] = field(default_factory=list)
    max_seen: list[MaxSeen] = field(default_factory=list)
    records_seen: list[RecordSeen] = field(default_factory=list)
    commits: list[Commit] = field(default_factory=list)
    progress_seen: list[ProgressSeen] = field(default_factory=list)
    topics_made: list[TopicMade] = field(default_factory=list)
    delivered: dict[str, dict[Queue, set[int]]] = field(default_factory=dict)
    topics: dict[str, dict[str, int]] = field(default_factory=dict)
    replicas: dict[str, dict[Queue, list[tuple[int, str]]]] = field(default_factory=dict)
    grpc: KeyedHistory = field(default_factory=KeyedHistory)
    awaited: CallLog = field(default_factory=CallLog)
