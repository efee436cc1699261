"""The events in a consumer group's life, to which each table with its state responds. No I/O.

`consumers/coordinator.py` sends them. A table's `apply` names every event, and ends with
`assert_never`. So a new event or a new table needs an answer for each of the others.
"""

from enum import Enum, auto
from typing import NamedTuple, Protocol

from .members import Member
from .offset_keys import FlatOffsets


class MemberJoined(NamedTuple):
    """A heartbeat has arrived at this time, ms since 1970; each one repeats this event."""

    group: str
    member: Member
    at_ms: int


class Departure(Enum):
    """How a member has left. Unless it has `ENDED`, it may still be running."""

    ENDED = auto()
    DISCONNECTED = auto()
    # It sends no heartbeats, has lost its rights, or `mqproxy` no longer sees it.
    DROPPED = auto()


class MemberLeft(NamedTuple):
    """A member is no longer listed with one connection; its client may have another."""

    group: str
    member: Member
    how: Departure


class OffsetsReset(NamedTuple):
    """The leader has set offsets for an operator; `is_commit`: a tool has sent one as a commit."""

    offsets: FlatOffsets
    is_commit: bool = False


class GroupDeleted(NamedTuple):
    """This node has applied the deletion. The members may go on, and create the group again."""

    group: str


class TopicChanged(NamedTuple):
    """This node has applied the creation of a topic, or new settings."""

    topic: str
    is_new: bool


class TopicDeleted(NamedTuple):
    """This node has applied the deletion, which removes all offsets and hidden rows in it."""

    topic: str


class LeadershipChanged(NamedTuple):
    """This node has become the ready leader or master, or no longer is."""

    ready: bool


GroupEvent = (
    MemberJoined
    | MemberLeft
    | OffsetsReset
    | GroupDeleted
    | TopicChanged
    | TopicDeleted
    | LeadershipChanged
)


class GroupTable(Protocol):
    """Holds state of consumer groups."""

    def apply(self, event: GroupEvent) -> None:
        """Update or keep the state."""
