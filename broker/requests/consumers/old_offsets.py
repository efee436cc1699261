"""Rejects the offsets that consumers still hold from a deleted topic of the same name.

No offset shows which topic it is from. So a consumer group that was connected at the deletion must
pull each new queue from its beginning, and commits nothing before. That pull stores the first
offset, from which the other nodes learn of it. An operator may reset the offset instead.
"""

from ledgermq.broker.requests.context import RequestContext


def has_old_offset(broker: RequestContext, group: str, topic: str, queue_id: int) -> bool:
    """Whether the group has outlived a topic of this name, and not yet begun the new queue."""
    begun = broker.clients.outlived(group, topic)
    if begun is None or queue_id in begun:
        return False
    if broker.node.query_offset(group, topic, queue_id) is None:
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
    broker: RequestContext, group: str, topic: str, queue_id: int, offset: int
) -> bool:
    """Whether a consumer's offset is neither old nor beyond the end of the queue."""
    is_old = has_old_offset(broker, group, topic, queue_id)
    return not is_old and broker.node.may_commit(topic, queue_id, offset)
