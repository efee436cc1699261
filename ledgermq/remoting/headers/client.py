"""Headers of clients: their connections, and requests from brokers to them."""

import msgspec

from .base import Header, Int32


class HeartbeatResponse(
    Header,
    rename={
        "is_support_heart_beat_v2": "IS_SUPPORT_HEART_BEAT_V2",
        "is_sub_change": "IS_SUB_CHANGE",
        "lmq_leads": "lmqLeads",
        "lmq_relayed": "lmqRelayed",
    },
):
    """Reply of 34; a 5.x client sends its full subscriptions again when `is_sub_change`.

    Attributes:
        lmq_leads: ledgermq, after `HeartbeatData.lmq_follows`; the node leads its broker group.
        lmq_relayed: ledgermq, after `lmq_relay`; the node's leader has accepted the heartbeat too.
    """

    is_support_heart_beat_v2: bool = True
    is_sub_change: bool = True
    lmq_leads: bool | None = None
    lmq_relayed: bool | None = None


class NotifyRoleRequest(Header):
    """77060, one-way to a client: the node has begun or ceased to lead its broker group."""

    leads: bool


class UnregisterClientRequest(Header):
    """Code 35. ledgermq's `may_continue`: a gRPC consumer may go on at another mqproxy."""

    client_id: str | None = msgspec.field(name="clientID", default=None)
    producer_group: str | None = None
    consumer_group: str | None = None
    may_continue: bool | None = None


class ConsumerListRequest(Header):
    """Code 38: ids of a group's live consumers."""

    consumer_group: str


class NotifyConsumerIdsChangedRequest(Header):
    """Code 40, broker to consumer, one-way: rebalance now.

    Attributes:
        changed_topic: ledgermq: this topic has a new layout; refresh its route.
    """

    consumer_group: str
    changed_topic: str | None = None


class ConsumerConnectionRequest(Header):
    """Code 203."""

    consumer_group: str


class ProducerConnectionRequest(Header):
    """Code 204."""

    producer_group: str


class ConsumerRunningInfoRequest(Header):
    """Code 307, relayed by the broker to the client."""

    consumer_group: str
    client_id: str
    jstack_enable: bool = False


class ConsumeMessageDirectlyRequest(Header):
    """Code 309, relayed by the broker to the client; the body is the message as a record."""

    consumer_group: str
    client_id: str | None = None
    msg_id: str | None = None
    broker_name: str | None = None
    topic: str | None = None
    topic_sys_flag: Int32 | None = None
    group_sys_flag: Int32 | None = None


class GroupRequest(Header):
    """Codes 343 and 352: a consumer group, by name."""

    group: str


class GroupReportsRequest(Header):
    """Code 77030.

    Attributes:
        measures: the response also has the `held_bytes` of the one named group.
        lists_holders: the response has `holders` instead of the reports.
        topic: only the holders of this topic, and of the retries of its pops.
    """

    group: str
    measures: bool | None = None
    lists_holders: bool | None = None
    topic: str | None = None


class PutGroupRequest(Header):
    """Code 200.

    Attributes:
        lmq_if_unused: ledgermq; from a worker. Only the attributes that workers need are set, and
            only if the group has no offsets in any topic.
    """

    lmq_if_unused: bool | None = None


class DeleteSubscriptionGroupRequest(Header):
    """Code 207.

    Attributes:
        clean_offset: also delete the group's offsets; set by 5.x tools.
        remove_offset: the same, set by 4.9 tools.
    """

    group_name: str
    clean_offset: bool = False
    remove_offset: bool = False
