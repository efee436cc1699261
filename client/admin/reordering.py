"""Warns of a topic change that maps keys to other queues, which breaks their order."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from ledgermq.client.errors import ClientError
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.names import DLQ_PREFIX, PERM_WRITE, RETRY_PREFIX

from .session import Session
from .topics import topic_config, topic_offsets


class QueueChange(NamedTuple):
    """A topic's settings at one broker group, and its number of writable queues after a change."""

    before: TopicConfig | None
    queues: int


def writable_queues(queues: int, perm: int) -> int:
    """Return the number of queues from which producers choose."""
    return queues if perm & PERM_WRITE else 0


def moves_keys(total: int, changes: Sequence[QueueChange]) -> bool:
    """Whether changes map keys of a topic with `total` writable queues to other queues.

    Closing or opening the whole topic moves no key, and a topic with priorities promises no order.
    """
    if any(before and before.has_priorities for before, _ in changes):
        return False
    added = [
        queues - (writable_queues(before.write_queue_nums, before.perm) if before else 0)
        for before, queues in changes
    ]
    return total > 0 and any(added) and total + sum(added) > 0


async def would_reorder(session: Session, topic: str, queues: Mapping[str, int]) -> bool:
    """Whether a change moves keys of a topic that holds messages; call it before the change.

    Args:
        topic: the topic's name.
        queues: address of a leader -> its number of writable queues after the change.
    """
    if topic.startswith((RETRY_PREFIX, DLQ_PREFIX)):
        return False
    # The topic is new, or a server fails; then the change reports that itself.
    with suppress(ClientError):
        route = await session.route(topic)
        total = sum(writable_queues(q.write_queue_nums, q.perm) for q in route.queue_datas)
        changes = [QueueChange(await topic_config(session, a, topic), n) for a, n in queues.items()]
        return moves_keys(total, changes) and await _holds_messages(session, topic)
    return False


async def _holds_messages(session: Session, topic: str) -> bool:
    try:
        offsets = await topic_offsets(session, topic)
    except ClientError:
        return True
    return any(queue.max_offset > queue.min_offset for queue in offsets.values())


def reorder_warning(topic: str) -> str:
    """Return the text for a change of which `would_reorder` is true."""
    return (
        f"this change maps keys of {topic} to other queues, so new messages can overtake unread"
        f" ones of the same key. To keep their order, use: mqadmin spreadTopic -t {topic}"
    )
