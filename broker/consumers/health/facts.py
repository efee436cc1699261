"""What a leader knows about a consumer group; the input of `rules.py`. No I/O."""

from typing import Final, NamedTuple

from msgspec import Struct

from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, Holdup
from ledgermq.remoting.bodies.route import OWN_LANGUAGE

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


class Backlog(Struct, gc=False):
    """The messages of one queue that a consumer group has not finished.

    Attributes:
        head: the offset of the oldest one; `end` if the queue has none.
        fetched: the offset after the last pull or pop.
        end: the offset of the next new message.
        in_flight: how many of those before `fetched` a consumer has, and has not finished.
        passed: how many of them wait for the turn of their key.
        delayed: the retries that will enter this queue after their delay.
        is_popped: the group pops the queue.
        lease_failures: the failed deliveries of the head, if an ordered pop leases it; else None.
        has_offset: the group has committed an offset; else `head` is the queue's first message.
        is_readable: the queue is among the read queues of its topic.
        is_at_key_limit: the group is ordered by key, and has no room for the queue's next key.
    """

    topic: str
    queue_id: int
    head: int
    fetched: int
    end: int
    in_flight: int
    passed: int = 0
    delayed: int = 0
    is_popped: bool = False
    lease_failures: int | None = None
    has_offset: bool = True
    is_readable: bool = True
    is_at_key_limit: bool = False

    @property
    def lag(self) -> int:
        """The number of unfinished messages."""
        return self.end - self.finished + self.delayed

    @property
    def finished(self) -> int:
        """The number of messages in the queue that need no more work."""
        return self.fetched - self.in_flight - self.passed

    @property
    def place(self) -> tuple[str, int]:
        """Topic and queue id."""
        return self.topic, self.queue_id

    @property
    def is_unordered_pop(self) -> bool:
        """Whether the group can receive later messages while the head is unfinished."""
        return self.is_popped and self.lease_failures is None


class QueueFacts(Backlog, gc=False):
    """The backlog of a queue, with its history.

    Attributes:
        is_awaited: a pop of the group is held, so no unread message matches its filter.
        is_uncommitted: the group's program calls commit itself, and has stopped doing so.
        head_since_ms: since when the head is the same.
        moved_ms: when the group last made progress in the queue; None: not since it has a lag.
        stored_ms: the store time of the head; 0 if it has arrived since the last survey.
        waiting_ms: the same for the oldest message that waits for the group. A popped message may
            wait for its retry instead.
    """

    is_uncommitted: bool = False
    is_awaited: bool = False
    head_since_ms: int = 0
    moved_ms: int | None = None
    stored_ms: int = 0
    waiting_ms: int = 0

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
        may_report_later: its report was empty or malformed; Go's is empty in its first seconds.
    """

    client_id: str
    language: str = ""
    info: ConsumerRunningInfo | None = None
    is_silent: bool = False
    may_report_later: bool = False

    def holdup(self, kind: str) -> Holdup | None:
        """Return the holdup of this kind, if it has reported one."""
        holdups = self.info.holdups if self.info else None
        return next((holdup for holdup in holdups or () if holdup.kind == kind), None)

    @property
    def is_own(self) -> bool:
        """Whether it is a Python consumer of ledgermq, and no gRPC client behind mqproxy."""
        is_grpc = self.info is not None and self.info.properties.get("protocol") == "gRPC"
        return self.language == OWN_LANGUAGE and not is_grpc


class Obstacle(NamedTuple):
    """What the broker itself knows against a stalled queue.

    Attributes:
        denial: the setting that forbids reading it.
        cut: the sentence about the cut at which the group waits.
        lock: the client that has locked it.
        full_disk: the use of the disk, if the broker rejects messages because of it.
        filter_wait: a message waits for a member with another filter; a text names a starting one.
    """

    denial: str = ""
    cut: str = ""
    lock: str = ""
    full_disk: str = ""
    filter_wait: bool | str = False


class GroupFacts(NamedTuple):
    """A consumer group at one broker.

    Attributes:
        queues: those with a lag, unless the group's wait limit allows it.
        members: all, also those that were not asked.
        obstacles: by the place of a stalled queue.
        shared: the places of all queues that the members must divide among themselves.
        rejection: why the access guard keeps rejecting the group's clients, if it does.
        pops: its members pop their topics.
        filtered: the topics of which it wants only some messages.
    """

    broker_name: str
    queues: list[QueueFacts]
    members: list[MemberFacts]
    obstacles: dict[tuple[str, int], Obstacle]
    shared: list[tuple[str, int]]
    rejection: str = ""
    pops: bool = False
    filtered: frozenset[str] = frozenset()
