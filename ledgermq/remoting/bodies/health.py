# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""The state of consumer groups, and the causes of their problems.

States and kinds are strings on the wire, so that a tool can show those of a newer broker.
"""

from enum import StrEnum
from typing import ClassVar, Final

from .base import Body

# In request 77030: all consumer groups.
EVERY_GROUP: Final = "*"


class State(StrEnum):
    """How a consumer group is doing; the worst state is the first."""

    STUCK = "stuck"
    FAILING = "failing"
    WITHOUT_MEMBERS = "without_members"
    FALLING_BEHIND = "falling_behind"
    CATCHING_UP = "catching_up"
    MUTED = "muted"
    UNKNOWN = "unknown"
    KEEPING_UP = "keeping_up"


class Kind(StrEnum):
    """The kinds of causes; one that explains others comes before them."""

    MISSING_RIGHTS = "missing_rights"
    REJECTED_PULLS = "rejected_pulls"
    FULL_DISK = "full_disk"
    HOLDS_DISK = "holds_disk"
    REMOVED_MESSAGES = "removed_messages"
    SKIPPED_MESSAGES = "skipped_messages"
    FILTER_WAIT = "filter_wait"
    DIFFERENT_SUBSCRIPTIONS = "different_subscriptions"
    UNREADABLE_QUEUE = "unreadable_queue"
    PAUSED_HANDLER = "paused_handler"
    REQUEUED_TASK = "requeued_task"
    FAILING_HANDLER = "failing_handler"
    VANISHED_LOCK = "vanished_lock"
    SILENT_MEMBER = "silent_member"
    BLOCKING_MESSAGE = "blocking_message"
    RETRIED_MESSAGE = "retried_message"
    CRASH_LOOP = "crash_loop"
    CUT = "cut"
    KEY_LIMIT = "key_limit"
    UNREAD_QUEUE = "unread_queue"
    SHARED_QUEUE = "shared_queue"
    NOT_COMMITTING = "not_committing"
    NOT_FETCHING = "not_fetching"
    NO_MEMBERS = "no_members"
    TOO_SLOW = "too_slow"
    OVERDUE = "overdue"
    RETENTION = "retention"
    FILLING_DISK = "filling_disk"
    REMOVED_WHILE_IDLE = "removed_while_idle"
    DROPPED_TOPIC = "dropped_topic"
    UNREAD_NAMES = "unread_names"
    MISSING_LIBRARY = "missing_library"
    OUTDATED_CLIENT = "outdated_client"
    IDLE_MEMBERS = "idle_members"


# Members report these causes, each to all its leaders.
HOLDUPS: Final = frozenset({Kind.PAUSED_HANDLER, Kind.REQUEUED_TASK})


class Cause(Body):
    """A cause and its place.

    Attributes:
        blocks: whether it stops the queues.
        queue_ids: the queues of `topic` that it concerns.
        clients: the ids of the clients that it concerns.
        offset: that of the message that it concerns, in the first queue; -1: there is none.
        age_ms: the time since that message was stored.
        failures: how many deliveries of that message have failed.
        left_ms: the time until retention may remove that message.
        detail: further evidence, in English.
        stuck_keys: of a group that is ordered by key, the oldest first.
        since_ms: the store time of the first skipped message.
        batch_size: the number of messages that a batch handler has, including that message.
        repair: the broker's advice, in English; "" if that of the kind applies.
    """

    kind: str = ""
    blocks: bool = False
    broker_name: str = ""
    topic: str = ""
    queue_ids: list[int] = []
    clients: list[str] = []
    offset: int = -1
    message_id: str = ""
    keys: str = ""
    age_ms: int = 0
    failures: int = 0
    left_ms: int = 0
    detail: str = ""
    stuck_keys: list[str] = []
    since_ms: int = 0
    batch_size: int = 1
    repair: str = ""


class GroupReport(Body):
    """A consumer group, as one leader sees it.

    Attributes:
        topics: those that its members subscribe, without retry topics.
        absent_topics: those of them that this broker does not have.
        lag: the number of unfinished messages.
        lag_ms: the age of the oldest one; 0 if it has arrived since the last survey.
        left_ms: the time until a group that catches up has no lag; else 0.
        max_wait_ms: how long its messages may wait; 0: it states no limit.
    """

    state: str = State.UNKNOWN.value
    members: int = 0
    topics: list[str] = []
    lag: int = 0
    lag_ms: int = 0
    left_ms: int = 0
    max_wait_ms: int = 0
    causes: list[Cause] = []
    absent_topics: list[str] = []


class Holder(Body):
    """The messages of one topic that are held for one reason.

    Attributes:
        group: the consumer group; "" for dead letters, and for a topic that nobody has read.
        size: the bytes of one copy. Several holders may have the same messages.
        headroom: the bytes that the topic may still get before its sends are refused; 0: they are
            refused; -1: its unread messages cause no refusal.
        is_kept: the topic's `keep.unread.for` names the group.
        command: the arguments of the narrowest command of `mqadmin` that releases the messages.
    """

    group: str = ""
    topic: str = ""
    messages: int = 0
    size: int = 0
    headroom: int = -1
    is_kept: bool = False
    command: str = ""


class HolderList(Body):
    """The holders at one leader, the largest first.

    Attributes:
        omitted: the number of further ones, which are smaller, or which the user may not see.
        is_measuring: the list is empty for now; the next request continues the measurement.
    """

    rows: list[Holder] = []
    omitted: int = 0
    is_measuring: bool = False


class GroupReports(Body):
    """Response to 77030, by consumer group; the other fields are None unless they are asked for."""

    always_plain: ClassVar[bool] = True

    groups: dict[str, GroupReport] = {}
    held_bytes: int | None = None
    holders: HolderList | None = None
