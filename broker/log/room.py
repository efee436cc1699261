"""What a node asks about the room on its disks. `retention/room/gauge.py` has the answers."""

from enum import IntEnum
from typing import NamedTuple, Protocol

from .pacer import Pacer


class Append(IntEnum):
    """What a broker appends. A disk that takes one kind also takes all lower ones."""

    # Acks, offsets, deletions and elections.
    RECOVERY = 0
    # The copies out of the oldest file, and the pops of the consumer groups that hold it.
    RESCUE = 1
    # The retries and dead letters of those groups.
    RELEASE = 2
    # Other pops, renewals of leases, and new topics, consumer groups and claims.
    NOTE = 3
    # Other retries and dead letters, and deliveries of delayed and transactional messages.
    COPY = 4
    SEND = 5


class Sends(NamedTuple):
    """The sends to a topic, which its unread messages may have closed."""

    topic: str


class Pops(NamedTuple):
    """The pops of a consumer group, and the renewals of its leases."""

    group: str


class Gauge(Protocol):
    """The part of `DiskGauge` that a node needs; that class describes the attributes."""

    closed: frozenset[str]
    step_bytes: float
    judged_pos: float
    pacer: Pacer

    def refusal(self, wanted: Append | Sends | Pops = ...) -> str | None:
        """Return why the disks refuse these appends; None if they take them."""

    def judge(self) -> None:
        """Decide again which appends the disks take."""
