"""What a leader knows about a consumer group; the input of `causes.py` and `state.py`. No I/O."""

from typing import Final, NamedTuple

from msgspec import Struct

from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo

# All times are multiples of the round, the interval between two surveys. A queue is stalled after
# `STALL` rounds, and a cause that lasts for `CONFIRM` more rounds is reported.
STALL: Final = 6
CONFIRM: Final = 3
STUCK: Final = STALL + CONFIRM
# A message is retried again and again after this many failed deliveries.
MANY_FAILURES: Final = 3


class Now(NamedTuple):
    """The clocks, and the length of a round.

    Attributes:
        ms: monotonic.
        wall_ms: the clock of the store times.
    """

    ms: int
    wall_ms: int
    round_ms: int

    def has_passed(self, rounds: int, since_ms: int) -> bool:
        """Whether so many rounds have passed; half of one allows for the jitter of surveys."""
        return self.ms - since_ms >= rounds * self.round_ms - self.round_ms // 2

    def age_ms(self, stored_ms: int) -> int:
        """Return the age of a message; 0 if its store time is 0."""
        return max(self.wall_ms - stored_ms, 0) if stored_ms else 0


class QueueFacts(Struct, gc=False):
    """A queue in which a consumer group has unfinished messages.

    Attributes:
        head: the offset of the oldest unfinished message.
        fetched: the offset after the last pull or pop.
        end: the offset of the next new message.
        lag: the number of unfinished messages.
        is_popped: the group pops the queue.
        lease_failures: the failed deliveries of the head, if an ordered pop leases it; else None.
        has_offset: the group has committed an offset; else `head` is the queue's first message.
        is_awaited: a pop of the group is held, so no unread message matches its filter.
        head_since_ms: since when the head is the same.
        moved_ms: when the group last made progress in the queue; None: not since it has a lag.
        stored_ms: the store time of the head; 0 if it has arrived since the last survey.
        waiting_ms: the same for the oldest message that waits for the group. A popped message may
            wait for its retry instead.
    """

    topic: str
    queue_id: int
    head: int
    fetched: int
    end: int
    lag: int
    is_popped: bool = False
    lease_failures: int | None = None
    has_offset: bool = True
    is_awaited: bool = False
    head_since_ms: int = 0
    moved_ms: int | None = None
    stored_ms: int = 0
    waiting_ms: int = 0

    @property
    def place(self) -> tuple[str, int]:
        """Topic and queue id."""
        return self.topic, self.queue_id

    @property
    def is_unordered_pop(self) -> bool:
        """Whether the group can receive later messages while the head is unfinished."""
        return self.is_popped and self.lease_failures is None

    def is_stalled(self, now: Now) -> bool:
        """Whether the head has not changed for long."""
        return now.has_passed(STALL, self.head_since_ms)

    def moves(self, now: Now) -> bool:
        """Whether the group has made progress lately."""
        return self.moved_ms is not None and not now.has_passed(STALL, self.moved_ms)


class MemberFacts(Struct, gc=False):
    """A member, and what it has reported.

    Attributes:
        info: None if it is silent, or its client has no such report.
        is_silent: it has not responded.
    """

    client_id: str
    language: str = ""
    info: ConsumerRunningInfo | None = None
    is_silent: bool = False


class Obstacle(NamedTuple):
    """What the broker itself knows against a stalled queue.

    Attributes:
        denial: the setting that forbids reading it.
        cut: the sentence about the cut at which the group waits.
        lock: the client that has locked it.
    """

    denial: str = ""
    cut: str = ""
    lock: str = ""


class GroupFacts(NamedTuple):
    """A consumer group at one broker.

    Attributes:
        queues: those with a lag.
        members: all, also those that were not asked.
        obstacles: by the place of a stalled queue.
        shared: the places of all queues that the members must divide among themselves.
        rejection: why the access guard keeps rejecting the group's clients, if it does.
    """

    broker_name: str
    queues: list[QueueFacts]
    members: list[MemberFacts]
    obstacles: dict[tuple[str, int], Obstacle]
    shared: list[tuple[str, int]]
    rejection: str = ""
