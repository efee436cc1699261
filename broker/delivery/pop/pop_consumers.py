"""What the tables of popped messages need from the requests that wait for messages."""

from collections.abc import Sequence
from typing import Protocol

from ledgermq.broker.state.offset_keys import GroupQueue


class PopConsumers(Protocol):
    """The held pops and the subscribers of all consumer groups."""

    def lease_ended(self, queue: GroupQueue) -> None:
        """Wake a held request, because ordered pops of a consumer group may read a queue again."""

    def keys_ready(self, queue: GroupQueue, keys: Sequence[str]) -> None:
        """Wake the held requests that may get these keys; without keys, one that scans."""

    def has_held_pop(self, queue: GroupQueue) -> bool:
        """Whether a consumer group waits for new messages in all queues of a queue's topic."""

    def is_wanted(self, group: str, key: str) -> bool:
        """Whether a consumer of a group would get a key."""
