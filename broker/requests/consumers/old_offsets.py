"""Rejects the offsets that consumers still hold from a deleted topic of the same name.

No offset shows which topic it is from. So a consumer group that was connected at the deletion must
pull each new queue from its beginning, and commits nothing before. The other nodes learn of it
from a stored offset. An operator may reset the offset instead.

A stored 0 proves nothing, because a lost connection stores it too (see `departed_groups.py`). So a
group that changes nodes before its first commit may receive its messages again.
"""

from ledgermq.broker.requests.context import RequestContext


def has_old_offset(broker: RequestContext, group: str, topic: str, queue_id: int) -> bool:
    """Whether the group has outlived a topic of this name, and not yet begun the new queue."""
    begun = broker.clients.outlived(group, topic)
    if begun is None or queue_id in begun:
        return False
    if not broker.node.query_offset(group, topic, queue_id):
        return True
    begun.add(queue_id)  # even if an operator removes the offset later
    return False


def begin_queue(broker: RequestContext, group: str, topic: str, queue_id: int, first: int) -> None:
    """Record that the group pulls the new queue from its `first` offset."""
    begun = broker.clients.outlived(group, topic)
    exists = topic in broker.metadata.topics  # a held pull continues after the deletion
    if begun is not None and exists and broker.node.may_commit(topic, queue_id, first):
        begun.add(queue_id)
        broker.commit_offsets(group, topic, {queue_id: first})


def accepts_commit(
    broker: RequestContext,
    group: str,
    topic: str,
    queue_id: int,
    offset: int,
    *,
    is_checked: bool = False,
) -> bool:
    """Whether a consumer's offset is neither old nor beyond the end of the queue.

    A stored 0 suffices if the offset `is_checked`: by another node, or by ledgermq's own client.
    """
    is_old = has_old_offset(broker, group, topic, queue_id)
    if is_old and is_checked:
        is_old = broker.node.query_offset(group, topic, queue_id) is None
    return not is_old and broker.node.may_commit(topic, queue_id, offset)
