"""Recognises the delayed messages that waited when their topic was deleted.

They are among the delayed messages of all topics, so the deletion stores only its place in the log.
They keep waiting until they are due, because the topic may still be restored, unless waiting
messages fill the disk: see `Waiting.discarded`.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ledgermq.base import budget
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.stored_message import Stored, copy_to
from ledgermq.broker.state.hidden_rows import TOPIC_ENDED_MS_ID, TOPIC_ENDED_POS_ID
from ledgermq.remoting.message.properties import PropertyName, decode_properties
from ledgermq.remoting.names import SCHEDULE_TOPIC, WHEEL_TOPIC

# A topic's own rows are deleted with it, so these belong to a consumer group that does not exist.
_OWNER_PREFIX: Final = "%DELETED%"
# Property of a copy in the wheel that was made after the deletion: the time of that deletion.
_ENDED: Final = "__TOPIC_ENDED"
# A deletion removes at most so many expired ones, which bounds its duration.
_MAX_EXPIRED: Final = 4


class Deletion(NamedTuple):
    """The store time and the end of the log when a topic was deleted.

    Only a message before both is old: a clock can be set back, and a slave's log can be shorter.
    """

    ms: int
    pos: int

    def ends(self, stored: Stored, mark: str | None) -> bool:
        """Whether a message was waiting at this deletion; `mark` is its property `_ENDED`."""
        return mark == str(self.ms) or (stored.store_ms <= self.ms and stored.pos < self.pos)


def _deletion(node: BrokerNode, owner: str) -> Deletion | None:
    ms = node.query_offset(owner, SCHEDULE_TOPIC, TOPIC_ENDED_MS_ID)
    if ms is None:
        return None
    return Deletion(ms, node.query_offset(owner, SCHEDULE_TOPIC, TOPIC_ENDED_POS_ID) or 0)


async def store_deletion(node: BrokerNode, topic: str, at: Deletion, longest_ms: int) -> None:
    """Store a deletion, and remove some that are older than twice the longest delay."""
    rows = {TOPIC_ENDED_MS_ID: at.ms, TOPIC_ENDED_POS_ID: at.pos}
    await node.put_offsets({(_OWNER_PREFIX + topic, SCHEDULE_TOPIC, n): rows[n] for n in rows})
    left = _MAX_EXPIRED
    for owner in list(node.metadata.offsets):
        if left and (old := _deletion(node, owner)) and old.ms < at.ms - 2 * longest_ms:
            await node.delete_group(owner, clean_offsets=True)
            left -= 1
        await budget.pause()


async def forget_deletion(node: BrokerNode, topic: str) -> None:
    """Let a topic that is being restored get the delayed messages from before its deletion."""
    if _deletion(node, _OWNER_PREFIX + topic):
        await node.delete_group(_OWNER_PREFIX + topic, clean_offsets=True)


def has_lost_topic(node: BrokerNode, stored: Stored, properties: Mapping[str, str]) -> bool:
    """Whether the topic of a waiting message was deleted, even if a new one has its name."""
    topic = properties.get(PropertyName.REAL_TOPIC, "")
    if topic not in node.metadata.topics:
        return True
    at = _deletion(node, _OWNER_PREFIX + topic)
    return at is not None and at.ends(stored, properties.get(_ENDED))


def unless_deleted(
    node: BrokerNode, stored: Stored, moved: OutgoingRecord
) -> OutgoingRecord | None:
    """Return the next copy of a waiting message; None: it is due, and its topic was deleted."""
    waits, is_marked = moved.topic == WHEEL_TOPIC, _ENDED.encode() in moved.properties
    properties = decode_properties(moved.properties) if waits or is_marked else {}
    topic = properties[PropertyName.REAL_TOPIC] if waits else moved.topic
    mark, at = properties.pop(_ENDED, None), _deletion(node, _OWNER_PREFIX + topic)
    if at and at.ends(stored, mark):
        if not waits:
            return None
        properties[_ENDED] = str(at.ms)
    elif mark is None:
        return moved
    copy = copy_to(moved, moved.topic, moved.queue_id, properties)
    copy.prepared_transaction_offset = moved.prepared_transaction_offset
    return copy
