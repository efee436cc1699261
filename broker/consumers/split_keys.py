"""Notices keys that have unfinished messages in two queues of a topic, and so have no order."""

from collections.abc import Collection
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.broker.delivery.pop.keys.leases import KeyLeases
from ledgermq.broker.state.offset_keys import GroupQueue

log = get_logger(__name__)

# A topic is reported for so long after its last such key.
_REPORTED_MS: Final = 3_600_000
# Limits of the reported topics, and of the queues with which one scan is compared.
_MAX_TOPICS, _MAX_QUEUES = 100, 32


class SplitKeys:
    """Compares the keys of each scan with the rows of the topic's other queues."""

    def __init__(self, leases: KeyLeases) -> None:
        self._leases = leases
        self._seen_ms: dict[str, int] = {}

    def topics(self) -> list[str]:
        """Return the topics that have had such a key recently."""
        since_ms = mono_ms() - _REPORTED_MS
        self._seen_ms = {topic: ms for topic, ms in self._seen_ms.items() if ms > since_ms}
        return sorted(self._seen_ms)

    def check(self, queue: GroupQueue, keys: Collection[str], queue_count: int) -> None:
        """Check keys that have rows in a queue."""
        group, topic, own_id = queue
        for step in range(1, min(queue_count, _MAX_QUEUES)):
            other_id = (own_id + step) % queue_count
            table = self._leases.table(GroupQueue(group, topic, other_id))
            if table is not None and (both := table.rows.keys() & keys):
                self._report(queue, other_id, min(both))
                return

    def _report(self, queue: GroupQueue, other_id: int, key: str) -> None:
        topics = self.topics()
        if queue.topic not in topics:
            if len(topics) >= _MAX_TOPICS:
                return
            text = "key %r has messages in the queues %d and %d of %s, so it has no order for %s"
            log.warning(text, key, queue.queue_id, other_id, queue.topic, queue.group)
        self._seen_ms[queue.topic] = mono_ms()
