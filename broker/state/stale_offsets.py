"""Decides whether a consumer's offset may be from a deleted topic of the same name. No I/O.

No offset shows which topic it is from. So the record of a deletion marks each holder that has
offsets in the topic, or subscribes it. A marked holder must pull each new queue from its beginning,
and commits nothing before. A second record says that it has begun the queue. An operator may store
an offset above 0 instead.

A slave has no such records, and those of 0.8.0 and older may lack the marks. Then each node marks
the consumers that it knows, in memory, and any stored offset ends the mark.
"""

from collections.abc import Callable, Collection, Iterable

from .metadata import Metadata
from .stale_marks import Holder, StaleMarks


class StaleOffsets:
    """The view of one node."""

    def __init__(self, metadata: Metadata, stored: Callable[[str, str, int], int | None]) -> None:
        """`stored` returns the offset of a consumer group in a queue."""
        self._metadata = metadata
        self._stored = stored
        self._unlogged = StaleMarks()
        # The queues that were begun at this node, while the log does not say so. The key is a topic
        # with its creation index, because a snapshot may replace the topic without an event.
        self._begun_here: dict[tuple[str, int | None], set[tuple[Holder, int]]] = {}

    def is_logged(self, topic: str) -> bool:
        """Whether the marks of a topic are part of the metadata."""
        return topic in self._metadata.stale_marks.topics

    def client_ids(self, group: str, topic: str) -> Collection[str]:
        """Return the client ids of a consumer group's marks, even if they have begun all queues."""
        return self._marks(topic).of(group, topic).keys()

    def has_mark(self, group: str, topic: str) -> bool:
        """Whether a consumer group starts at the beginning of the queues that have no offset."""
        return "" in self.client_ids(group, topic)

    def is_marked(self, holder: Holder, topic: str, queue_id: int) -> bool:
        """Whether nothing that is stored shows that a marked holder has begun the queue."""
        begun = self._marks(topic).of(holder.group, topic).get(holder.client_id)
        if begun is None or queue_id in begun:
            return False
        stored = None if holder.client_id else self._stored(holder.group, topic, queue_id)
        return stored is None or (stored == 0 and self.is_logged(topic))

    def is_stale(self, holder: Holder, topic: str, queue_id: int) -> bool:
        """Whether the holder's offset in this queue may be from the deleted topic."""
        if not self.is_marked(holder, topic, queue_id):
            return False
        return (holder, queue_id) not in self._begun_here.get(self._key(topic), ())

    def begin_here(self, holder: Holder, topic: str, queue_id: int) -> None:
        """Trust a holder at this node, before the others know that it has begun the queue."""
        if self.is_marked(holder, topic, queue_id):
            self._begun_here.setdefault(self._key(topic), set()).add((holder, queue_id))
        if holder.client_id:
            self._unlogged.begin(topic, holder, queue_id)

    def topic_deleted(self, topic: str, holders: Iterable[Holder]) -> None:
        """Mark the `holders` that this node knows, unless the deletion has marked its own."""
        if not self.is_logged(topic):
            self._unlogged.mark(topic, holders)
        self._begun_here = {
            (name, created): begun
            for (name, created), begun in self._begun_here.items()
            if name != topic and name in self._marks(name).topics
        }

    def group_deleted(self, group: str) -> None:
        """Forget a consumer group: its offsets, which ended its marks, may be gone."""
        self._unlogged.drop_group(group)

    def _marks(self, topic: str) -> StaleMarks:
        return self._metadata.stale_marks if self.is_logged(topic) else self._unlogged

    def _key(self, topic: str) -> tuple[str, int | None]:
        return topic, self._metadata.creation_index(topic)
