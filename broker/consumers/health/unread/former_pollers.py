"""Keeps released what 0.10.0 has released for pollers, so that the upgrade refuses no send.

That release has held neither what a poller had pulled, nor the queues that it had never read. It
has stored only `TopicUse.POLLS`, so the group's next pull of each queue gives the position, once.
Pollers that subscribe to no topic, as with Java's `assign`, have got no mark. They have offsets
without a `TopicUse`, which this release stores first.
"""

from collections.abc import Mapping

from ledgermq.broker.engine import Engine
from ledgermq.broker.state.hidden_rows import READ_BEFORE_IDS, TOPIC_USE_ID, TopicUse


class FormerPollers:
    """Stores those positions as read, at a leader or a master.

    Attributes:
        unpulled: by consumer group and topic, the queues that await that pull, each with the
            offset up to which it had counted as read before.
    """

    def __init__(self, engine: Engine) -> None:
        self._node, self._reader = engine.node, engine.reader
        self.unpulled: dict[tuple[str, str], dict[int, int]] = {}

    def is_marked(self, group: str, topic: str) -> bool:
        """Whether 0.10.0 has marked a group as a poller of a topic."""
        return self._node.query_offset(group, topic, TOPIC_USE_ID) == TopicUse.POLLS

    def lacks_mark(self, group: str, topic: str) -> bool:
        """Whether 0.10.0 has stored only offsets, so that the members tell how a group reads."""
        use = self._node.query_offset(group, topic, TOPIC_USE_ID)
        return not use and bool(self._node.query_offsets(group, topic))

    def pulled(self, group: str, topic: str, offsets: Mapping[int, int], *, polls: bool) -> None:
        """Take pulls at these offsets, by queue id; the caller then stores the group's use."""
        node, end, read = self._node, self._reader.max_offset, dict[int, int]()
        if self.is_marked(group, topic) or (polls and self.lacks_mark(group, topic)):
            rows, count = node.query_rows(group, topic), node.metadata.topics[topic].read_queue_nums
            before = {n: rows.get(row, 0) for n, row in enumerate(READ_BEFORE_IDS[:count])}
            self.unpulled[group, topic] = before
            read = {n: end(topic, n) for n in before if n not in rows}
        unpulled = self.unpulled.get((group, topic), {})
        for n in offsets.keys() & unpulled.keys():
            read[n] = max(min(offsets[n], end(topic, n)), unpulled.pop(n))
        if not unpulled:
            self.unpulled.pop((group, topic), None)
        if read:
            node.commit_offsets(group, topic, {READ_BEFORE_IDS[n]: at for n, at in read.items()})
