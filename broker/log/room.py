"""What a node asks about the room on its disks. `retention/room/gauge.py` has the answers."""

from collections.abc import Collection
from contextlib import AbstractContextManager
from enum import IntEnum
from typing import Protocol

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


class Gauge(Protocol):
    """The part of `DiskGauge` that the appends of a node need; that class describes each member."""

    closed: Collection[str]
    step_bytes: float
    judged_pos: float
    pacer: Pacer

    @property
    def end_pos(self) -> int:
        """The position after the end of the log."""

    def takes(self, kind: Append) -> bool:
        """Whether the disks have room for a kind of append."""

    def refusal(self, kind: Append = ...) -> str | None:
        """Why a kind of append is refused."""

    def topic_refusal(self, topic: str) -> str | None:
        """Why a topic takes no sends."""

    def pop_refusal(self, group: str) -> str | None:
        """Why a consumer group may not pop."""

    def reserve(self) -> AbstractContextManager[None]:
        """A context without `refusal`."""

    def judge(self) -> None:
        """Decide which appends the disks take."""
