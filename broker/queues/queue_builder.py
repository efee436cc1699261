"""Adds the units of committed records to the consume queues."""

from ledgermq.base.errors import StorageError
from ledgermq.broker.config.log_names import REFILL
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import RecordPeek
from ledgermq.remoting.names import INTERNAL_TOPIC

from .consume_queue import ConsumeQueue
from .queue_batches import QueueBatches, QueueKey, read_batches
from .queue_table import ConsumeQueues, QueueRow
from .tags_codes import TagsCodes, is_queued

_REFILL = f"{REFILL}. A node without others needs a backup of its store"

# Topic, queue id and tags code of a record whose unit was added.
Arrival = tuple[str, int, int]


class QueueBuilder:
    """Adds a unit for each record that belongs to a queue; the caller passes them in log order.

    Attributes:
        first_index: index of the log's first entry. The queues of a topic created before it begin
            at the offset of their first record in the log, all other queues at 0.
    """

    def __init__(self, queues: ConsumeQueues, metadata: Metadata) -> None:
        self.first_index = 0
        self._queues = queues
        self._metadata = metadata
        self._codes = TagsCodes()

    def add_record(self, header: entry.EntryHeader, peek: RecordPeek) -> Arrival | None:
        """Add the unit of one record; return None if it belongs to no queue.

        Raises:
            StorageError: the record's queue offset is not the queue's next.
        """
        # A leader's no-op has the rollback type, so it belongs to no queue.
        if peek.sys_flag and not is_queued(peek.sys_flag):
            return None
        topic, code = peek.topic.decode(), self._codes.of(peek.properties)
        queue = self._queue_at(header.log_index, (topic, peek.queue_id), peek.queue_offset)
        if queue is None:
            return None
        self._queues.append(queue, header.pos + entry.HEADER_BYTES, peek.size, code)
        return topic, peek.queue_id, code

    def read_batches(self, data: bytes, at: int, log_index: int) -> tuple[QueueBatches, int] | None:
        """Call `queue_batches.read_batches` with this builder's tags codes."""
        return read_batches(data, at, log_index, self._codes)

    def add_batches(self, batches: QueueBatches, arrivals: dict[QueueKey, list[int]]) -> None:
        """Add the units of these messages; no change of the metadata may lie between them.

        `arrivals` gets the tags codes of the added messages, by queue.

        Raises:
            StorageError: a message's queue offset is not the queue's next.
        """
        queues = self._queues
        for key, (log_index, queue_offset, units, codes) in batches.by_queue.items():
            queue = queues.by_key.get(key)
            # A queue that ends there has a message of this topic, so the topic is not a later one.
            if queue is None or queue.max_offset != queue_offset or not queue_offset:
                queue = self._queue_at(log_index, key, queue_offset)
                if queue is None:
                    continue
            queues.append_packed(queue, units, len(codes))
            arrivals[key] = arrivals[key] + codes if key in arrivals else codes

    def _queue_at(self, index: int, key: QueueKey, queue_offset: int) -> ConsumeQueue | None:
        """Return the queue to which entry `index` belongs, or None if its topic was deleted.

        Raises:
            StorageError: `queue_offset` is not the queue's next offset.
        """
        topic, queue_id = key
        created = -1 if topic == INTERNAL_TOPIC else self._metadata.creation_index(topic)
        if created is None or created > index:
            return None  # the topic was deleted, and perhaps created again
        queue = self._queues.get(topic, queue_id)
        if queue_offset != queue.max_offset:
            if queue.max_offset or not self.first_index or created >= self.first_index:
                raise _gap(index, topic, queue_id, queue.max_offset, queue_offset)
            queue.reset(queue_offset)
        return queue

    def finish(self, rows: list[QueueRow]) -> None:
        """Check that the queues, all built from the log, end at the offsets in the snapshot.

        Raises:
            StorageError: a queue ends at another offset.
        """
        wanted = {(row.topic, row.queue_id): row for row in rows}
        built = {(row.topic, row.queue_id): row for row in self._queues.rows()}
        for key, row in wanted.items():
            if key not in built and self.first_index:
                # All its messages have expired; the next one continues its offsets.
                self._queues.get(*key).reset(row.max_offset)
                built[key] = row
        for key in wanted.keys() | built.keys():
            ends = [t[key].max_offset if key in t else 0 for t in (wanted, built)]
            if ends[0] != ends[1]:
                raise StorageError(
                    f"queue {key[0]}/{key[1]} ends at {ends[0]} in the snapshot and at {ends[1]} in"
                    f" the log. {_REFILL}"
                )


def _gap(index: int, topic: str, queue_id: int, wanted: int, found: int) -> StorageError:
    return StorageError(
        f"entry {index}: queue {topic}/{queue_id} continues at {wanted}, the record says {found}."
        f" {_REFILL}"
    )
