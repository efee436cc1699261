"""Keeps released what 0.10.0 has released for pollers, so that the upgrade refuses no send.

That release has held neither what a poller had pulled, nor the queues that it had never read. It
has stored only `TopicUse.POLLS`, so the group's next pull of each queue gives the position, once.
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

    def pulled(self, group: str, topic: str, offsets: Mapping[int, int]) -> None:
        """Take pulls at these offsets, by queue id; the caller then replaces the mark."""
        node, end, read = self._node, self._reader.max_offset, dict[int, int]()
        if self.is_marked(group, topic):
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
