"""Headers for looking up messages, queues and consumption."""

import msgspec

from .base import Header, Int32, Int64

# The remark of a node that leaves a query by key to its leader.
ANSWERED_ELSEWHERE = "the leader answers this query, once"


class QueryMessageRequest(Header):
    """Code 12.

    Attributes:
        begin_timestamp: first store time wanted, ms since 1970.
        unique_key_query: the key is a message id, which few messages of a topic share.
    """

    topic: str
    key: str
    max_num: Int32
    begin_timestamp: Int64
    end_timestamp: Int64
    unique_key_query: bool = msgspec.field(name="_UNIQUE_KEY_QUERY", default=False)


class QueryMessageResponse(Header):
    """Reply of 12; the body holds records back to back.

    Attributes:
        lmq_has_more: ledgermq; a limit has ended the search, so older records may match too.
        lmq_may_lag: ledgermq; the node does not lead, so it may lack the newest records.
        lmq_unindexed: ledgermq; the node keeps no key index.
    """

    index_last_update_timestamp: Int64
    index_last_update_phyoffset: Int64
    lmq_has_more: bool | None = None
    lmq_may_lag: bool | None = None
    lmq_unindexed: bool | None = None


class ViewMessageRequest(Header):
    """Code 33: the record at a commitlog offset."""

    offset: Int64
    topic: str | None = None


class QueryConsumeQueueRequest(Header):
    """Code 321: units of a queue, from `index` on."""

    topic: str
    queue_id: Int32
    index: Int64
    count: Int32
    consumer_group: str | None = None


class ConsumeStatsRequest(Header):
    """Code 208; without a topic, all topics of the group.

    Attributes:
        topic_list: names joined by ";" (5.3 clients).
    """

    consumer_group: str
    topic: str | None = None
    topic_list: str | None = None


class BrokerConsumeStatsRequest(Header):
    """Code 317; `is_order` selects the groups that consume in order."""

    is_order: bool = False
