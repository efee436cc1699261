"""Headers about offsets of groups and queues."""

from .base import Header, Int32, Int64


class QueryConsumerOffsetRequest(Header):
    """Code 14.

    Attributes:
        or_latest: ledgermq; a group without an offset gets that of "latest".
        or_first: ledgermq, with `or_latest`; a new group gets the first offset on the disks.
    """

    consumer_group: str
    topic: str
    queue_id: Int32
    set_zero_if_not_found: bool | None = None
    or_latest: bool | None = None
    or_first: bool | None = None


class UpdateConsumerOffsetRequest(Header):
    """Code 15, one-way from Java clients.

    `of_consumer` is ledgermq's own: a consumer commits, not a tool. Other brokers ignore it.
    So are `created_index` and `client_id`, with which a follower reports that a consumer has begun
    a queue: the creation index of the topic, and the consumer's id if it broadcasts.
    """

    consumer_group: str
    topic: str
    queue_id: Int32
    commit_offset: Int64
    of_consumer: bool | None = None
    created_index: Int64 | None = None
    client_id: str | None = None


class QueueOffsetRequest(Header):
    """Codes 30 (max offset), 31 (min offset) and 32 (store time of the oldest message)."""

    topic: str
    queue_id: Int32
    committed: bool | None = None


class SearchOffsetRequest(Header):
    """Code 29.

    Attributes:
        timestamp: store time wanted, ms since 1970.
        boundary_type: "lower" or "upper" in any case; None means lower.
    """

    topic: str
    queue_id: Int32
    timestamp: Int64
    boundary_type: str | None = None


class OffsetResponse(Header):
    """Reply of 29, 30 and 31: a queue offset."""

    offset: Int64


class QueryConsumerOffsetResponse(OffsetResponse):
    """Reply of 14: the next offset the group will read."""


class EarliestStoreTimeResponse(Header):
    """Reply of 32: ms since 1970, -1 when the queue is empty."""

    timestamp: Int64


class InvokeResetOffsetRequest(Header):
    """Code 222, from an operator.

    Attributes:
        timestamp: store time to go back to, ms since 1970; -1 means the end of the queue.
        queue_id: -1 means all queues.
        offset: queue offset to set; -1 means that the timestamp determines it.
        lmq_discard: ledgermq; also end the topic's popped messages, and its retries in their delay.
        lmq_skip_to: ledgermq; without `is_force`, the offsets up to which the group may still skip,
            in the order of the queue ids, joined by ",".
    """

    topic: str
    group: str
    timestamp: Int64
    is_force: bool = False
    queue_id: Int32 = -1
    offset: Int64 = -1
    lmq_discard: bool | None = None
    lmq_skip_to: str | None = None


class CloneOffsetsRequest(Header):
    """Code 314.

    Attributes:
        topic: None or "" for all topics of the source group.
        offline: also topics that the members of the source group no longer read.
    """

    src_group: str
    dest_group: str
    topic: str | None = None
    offline: bool = False


class LeaveTopicRequest(Header):
    """Code 77034, ledgermq: remove a topic from a consumer group, until it uses the topic again."""

    topic: str
    group: str


class ResetOffsetRequest(Header):
    """Code 220, broker to consumer, one-way; the body carries the offsets."""

    topic: str
    group: str
    timestamp: Int64
    is_force: bool


class ConsumeTimeSpanRequest(Header):
    """Code 303."""

    topic: str
    group: str


class ConsumerStatusRequest(Header):
    """Codes 221 (broker to consumer) and 223 (operator to broker)."""

    topic: str
    group: str
    client_addr: str | None = None
