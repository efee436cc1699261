"""Topics, groups and offsets of a Java broker, converted for a ledgermq snapshot."""

from collections import defaultdict
from collections.abc import Iterable

from ledgermq.broker.delivery.java_timer import read_java_timer, timer_offsets
from ledgermq.broker.queues.queue_table import QueueRow
from ledgermq.broker.state import topics
from ledgermq.broker.state.offset_keys import from_table, nested
from ledgermq.broker.state.parts.base import Offsets
from ledgermq.remoting.bodies.group import (
    ConsumerOffsetTable,
    DelayOffsetTable,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.registration import TopicConfig, TopicConfigSerializeWrapper
from ledgermq.remoting.names import (
    INTERNAL_TOPIC,
    PARCEL_TOPIC,
    SCHEDULE_GROUP,
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
)

from .java_store import JavaStore, QueueFiles
from .request_modes import RequestModeTable, mode_offsets

_BEFORE_THE_LOG = -1


class JavaTables:
    """The tables of one node.

    Attributes:
        queues: the bounds of its consume queues.
        topics: (index of the first entry that can belong to it, settings) of each topic.
        groups: the settings of each consumer group.
    """

    def __init__(self, java: JavaStore) -> None:
        java.check_readable()
        self._java = java
        self.queues = list(java.queues())
        self.topics = self._read_topics()
        groups = java.table("subscriptionGroup", SubscriptionGroupTable)
        self.groups = list(groups.subscription_group_table.values())

    def _read_topics(self) -> list[tuple[int, TopicConfig]]:
        """Read the topics, and add those with queues that this node's table does not list yet."""
        found = self._java.table("topics", TopicConfigSerializeWrapper).topic_config_table
        queues: dict[str, list[QueueFiles]] = defaultdict(list)
        for queue in self.queues:
            queues[queue.topic].append(queue)
            known = found.setdefault(queue.topic, topics.new_one_queue_topic(queue.topic))
            known.read_queue_nums = max(known.read_queue_nums, queue.queue_id + 1)
        found.pop(INTERNAL_TOPIC, None)
        found.pop(PARCEL_TOPIC, None)
        return [(self._first_index(queues[name]), found[name]) for name in sorted(found)]

    def _first_index(self, queues: list[QueueFiles]) -> int:
        """Return the index of a topic's first message, so that older ones of its name are left out.

        Java keeps messages of a deleted topic in the log.
        """
        first = [queue.first_pos for queue in queues if queue.end]
        known = [pos for pos in first if pos is not None]
        if not known or len(known) < len(first) or min(known) < self._java.log.first.pos:
            return _BEFORE_THE_LOG
        return self._java.log.header_of(min(known)).log_index + 1  # see `import_store.py`

    def offsets(self, rows: Iterable[QueueRow]) -> Offsets:
        """Return the offsets of all groups, and the progress of delayed and timer messages.

        Args:
            rows: the bounds of each queue. An offset beyond the end would skip new messages.
        """
        java = self._java
        found = from_table(java.table("consumerOffset", ConsumerOffsetTable).offset_table)
        ends = {}
        for row in rows:
            ends[row.topic, row.queue_id] = row.max_offset
            if row.topic == TIMER_TOPIC:
                found[SCHEDULE_GROUP, row.topic, row.queue_id] = row.min_offset
        for level, offset in java.table("delayOffset", DelayOffsetTable).offset_table.items():
            found[SCHEDULE_GROUP, SCHEDULE_TOPIC, level - 1] = offset
        found = {key: min(offset, ends.get(key[1:], 0)) for key, offset in found.items()}
        modes = mode_offsets(java.table("messageRequestMode", RequestModeTable))
        return nested(found | modes | timer_offsets(read_java_timer(java.folder)))
