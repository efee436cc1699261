"""Decides which messages and objects of the archive have expired. No I/O."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.state.metadata import Metadata

from .format import Block, DataObject, Directory


@dataclass(frozen=True, slots=True)
class ExpiryRules:
    """The rules by the topics' retention times and first offsets in one state.

    Attributes:
        metadata: a committed state.
        expired_ms: retention time in hours, or `DEFAULT_HOURS` -> latest expired store time.
    """

    metadata: Metadata
    expired_ms: Callable[[int], int]

    def raised_offsets(
        self, directories: Iterable[Directory], needed: Mapping[QueueKey, int]
    ) -> dict[str, dict[int, int]]:
        """Return topic -> queue id -> new first offset, after the messages that expire now.

        Messages that the local log still has do not expire here, nor do those from `needed` on.
        """
        expiry = self.metadata.expiry
        raised: dict[str, dict[int, int]] = {}
        old = (d for d in directories if d.span.last.index < self.metadata.log_begin)
        for block in (b for d in old for data in d.objects for b in data.blocks):
            topic, queue_id = queue = block.topic, block.queue_id
            is_old = block.last_ms <= self.expired_ms(expiry.hours(topic))
            if is_old and _has_topic(self.metadata, block):
                end = block.first_offset + block.count
                end = min(end, needed.get(queue, end))
                if end > raised.get(topic, {}).get(queue_id, expiry.first_offset(*queue)):
                    raised.setdefault(topic, {})[queue_id] = end
        return raised

    def has_expired(self, data: DataObject) -> bool:
        """Whether no consumer can read a message of this object any more.

        The entries of no topic, and of deleted ones, stay for the object's retention time: a
        restore may need them.
        """
        return all(
            not is_readable(self.metadata, block)
            if _has_topic(self.metadata, block)
            else block.last_ms <= self.expired_ms(data.hours)
            for block in data.blocks
        )


def is_readable(metadata: Metadata, block: Block) -> bool:
    """Whether a block belongs to a present topic, and has not expired completely."""
    first_offset = metadata.expiry.first_offset(block.topic, block.queue_id)
    return _has_topic(metadata, block) and first_offset < block.first_offset + block.count


def _has_topic(metadata: Metadata, block: Block) -> bool:
    """Whether the block's topic exists, and was not deleted since."""
    created = metadata.creation_index(block.topic)
    return created is not None and created <= block.first_index
