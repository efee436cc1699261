"""The offsets of consumer groups that pop.

A pop takes its messages at once, so that the next pop gets others. The group's stored offset
follows only when the pop is committed to the log.
"""

from collections.abc import Collection, Mapping

from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.offset_keys import GroupQueue


class PopOffsets:
    """The queue offsets at which the next pops start.

    Attributes:
        unflushed: queues whose offset in the log may be behind their last committed pop.
    """

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        # Queues with uncommitted pops: the offset of the next pop, and the group's stored offset.
        self._pending: dict[GroupQueue, tuple[int, int | None]] = {}
        self.unflushed: set[GroupQueue] = set()

    def get(self, queue: GroupQueue) -> int | None:
        """Return the offset of the group's next pop; None: it has not read the queue yet."""
        stored = self._node.query_offset(*queue)
        following, before = self._pending.get(queue, (stored, stored))
        # A different stored offset means that an operator has reset it.
        return following if before == stored else stored

    def advance(self, queue: GroupQueue, following: int) -> None:
        """Start the next pop at `following`; `committed` stores that offset later."""
        self._pending[queue] = (following, self._node.query_offset(*queue))
        self.unflushed.add(queue)

    def committed(self, queue: GroupQueue, following: int) -> None:
        """Store the offset after a committed pop, unless it was reset in the meantime."""
        pending = self._pending.pop(queue, None)
        if pending is None:
            return
        latest, before = pending
        if before == self._node.query_offset(*queue):
            self._node.commit_offset(*queue, following)
            if latest != following:
                self._pending[queue] = (latest, following)

    def recover(self, offsets: Mapping[GroupQueue, int]) -> None:
        """Store the offsets that the pops in the log imply; the previous leader may not have."""
        self.unflushed = set(offsets)
        for queue, following in offsets.items():
            self._node.commit_offset(*queue, following)

    def forget(self, queues: Collection[GroupQueue]) -> None:
        """Ignore the earlier pops of these queues, because an operator sets their offsets."""
        for queue in queues:
            self._pending.pop(queue, None)
        self.unflushed.difference_update(queues)

    def drop_pending(self) -> None:
        """Ignore all uncommitted pops, because they could not be appended to the log."""
        self._pending.clear()
