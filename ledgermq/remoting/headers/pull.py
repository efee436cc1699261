"""Headers of pulls."""

from typing import Final

from .base import Header, Int32, Int64

# Of a pull's system flag.
SUBSCRIPTION_BIT: Final = 4


class PullMessageRequest(Header):
    """Codes 11 and 361.

    Attributes:
        sys_flag: bit 0: commit_offset is valid; 1: hold the pull if there are no messages; 2: the
            request contains the subscription; 3: class filter; 4: lite pull.
        suspend_timeout_millis: how long the broker may hold the request.
        sub_version: version of the subscription in the client's last heartbeat.
        expression_type: "TAG" or "SQL92"; None means TAG.
        max_msg_bytes: most body bytes to return; None or -1 means the broker's limit.
        lmq_peek: ledgermq; a tool reads as the consumer group, which so begins no use of the topic.
    """

    consumer_group: str
    topic: str
    queue_id: Int32
    queue_offset: Int64
    max_msg_nums: Int32
    sys_flag: Int32
    commit_offset: Int64 = 0
    suspend_timeout_millis: Int64 = 0
    sub_version: Int64 = 0
    subscription: str | None = None
    expression_type: str | None = None
    max_msg_bytes: Int32 | None = None
    lmq_peek: bool | None = None


class PullMessageResponse(Header):
    """Reply of a pull, with any response code.

    Attributes:
        next_begin_offset: queue offset to pull next.
        suggest_which_broker_id: id of the broker to pull from next.
    """

    suggest_which_broker_id: Int64
    next_begin_offset: Int64
    min_offset: Int64
    max_offset: Int64
    offset_delta: Int64 | None = None
    topic_sys_flag: Int32 | None = None
    group_sys_flag: Int32 | None = None
    forbidden_type: Int32 | None = None
