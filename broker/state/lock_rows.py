"""Stores the holders of ordered locks as hidden rows among the consumer offsets.

Each leader also stores its term. The rows count only if the previous leader has done so, because
they may be outdated otherwise.
"""

from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Protocol

from .hidden_rows import LOCK_IDS, LOCKS_TERM, LONG_LOCKS_ID
from .metadata import Metadata
from .offset_keys import FlatOffsets


class _Offsets(Protocol):
    """The part of a `BrokerNode` that stores offsets."""

    metadata: Metadata

    def query_offset(self, group: str, topic: str, queue_id: int) -> int | None: ...
    def query_rows(self, group: str, topic: str) -> Mapping[int, int]: ...
    def commit_offset(self, group: str, topic: str, queue_id: int, offset: int) -> None: ...
    def flush_offsets(self) -> None: ...
    async def put_offsets(self, offsets: FlatOffsets) -> None: ...


def holder_of(client_id: str) -> int:
    """Return a positive hash that every JSON reader keeps exact."""
    return int.from_bytes(blake2b(client_id.encode(), digest_size=6).digest()) + 1


class LockRows:
    """The stored holder of each queue; 0 is none. Changes join the next write of offsets.

    `terms` returns the terms of the previous leader and of this one. A master needs none: other
    programs drop the locks when they save the offsets.
    """

    def __init__(
        self, node: _Offsets, terms: Callable[[], tuple[int, int]] = lambda: (0, 0)
    ) -> None:
        self._terms = terms
        self._node = node

    @property
    def is_used(self) -> bool:
        """Whether any leader has stored a lock."""
        return self._node.query_offset(*LOCKS_TERM) is not None

    def take_over(self) -> bool:
        """Remove outdated rows; return whether the previous leader has stored all locks."""
        term, is_complete = divmod(self._node.query_offset(*LOCKS_TERM) or 0, 2)
        if term == self._terms()[0]:
            return bool(is_complete)
        for group, topic in self.places():
            for queue_id in self.holders(group, topic):
                self.put(group, topic, queue_id, 0)
        return False

    def put_term(self, *, is_complete: bool) -> None:
        """Write at once that this leader updates the rows, and whether it knows all locks."""
        value = 2 * self._terms()[1] + is_complete
        if self._node.query_offset(*LOCKS_TERM) != value:
            self._node.commit_offset(*LOCKS_TERM, value)
            self._node.flush_offsets()

    def places(self) -> list[tuple[str, str]]:
        """Return the consumer groups and topics that may have rows."""
        offsets = self._node.metadata.offsets if self.is_used else {}
        return [(group, topic) for group, topics in offsets.items() for topic in topics]

    def holders(self, group: str, topic: str) -> dict[int, int]:
        """Return the holders by queue id."""
        rows = self._node.query_rows(group, topic).items()
        return {LOCK_IDS.index(n): holder for n, holder in rows if n in LOCK_IDS and holder}

    def put(self, group: str, topic: str, queue_id: int, holder: int) -> bool:
        """Set a holder; return whether that is a change."""
        key = group, topic, LOCK_IDS[queue_id]
        if is_changed := holder != (self._node.query_offset(*key) or 0):
            self._node.commit_offset(*key, holder)
        return is_changed

    def are_long(self, group: str, topic: str) -> bool:
        """Whether a holder may go on for the whole life of its lock."""
        return bool(self._node.query_offset(group, topic, LONG_LOCKS_ID))

    def put_long(self, group: str, topic: str, *, are_long: bool) -> None:
        """Set `are_long`."""
        if are_long != self.are_long(group, topic):
            self._node.commit_offset(group, topic, LONG_LOCKS_ID, int(are_long))

    async def commit(self, group: str, queues: list[tuple[str, int]]) -> None:
        """Return when no failover can undo the changes of these queues."""
        keys = [LOCKS_TERM, *((group, topic, LOCK_IDS[n]) for topic, n in queues)]
        keys += [(group, t, LONG_LOCKS_ID) for t in dict(queues) if self.are_long(group, t)]
        rows: FlatOffsets = {key: self._node.query_offset(*key) or 0 for key in keys}
        await self._node.put_offsets(rows)
