# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""Consumer groups: their settings and their offsets."""

from typing import Final, Literal

import msgspec

from ledgermq.remoting.headers.base import Int64
from ledgermq.remoting.message import whole_number

from .base import Body
from .registration import DataVersion

# An attribute of a consumer group: the percentage of its pops that go by priority.
PRIORITY_FACTOR: Final = "priority.factor"
# What an ordered pop of a consumer group leases: a whole "queue", or single keys.
ORDER_BY, BY_KEY = "order.by", "key"
# Whether a message that only other members want makes a member "wait", or it may "skip" it.
FILTER_CONFLICT, WAIT, SKIP = "filter.conflict", "wait", "skip"
# Further attributes: how long its messages may wait, and whether its problems are ignored.
MAX_WAIT: Final = "health.max.wait"
MUTED: Final = "health.muted"
# The attributes of a lite consumer group; see docs/lite.md, "Attributes".
LITE_TOPIC: Final = "lite.bind.topic"
LITE_WILDCARD: Final = "lite.sub.wildcard"
LITE_QUOTA: Final = "lite.sub.client.quota"
LITE_MODEL, EXCLUSIVE = "lite.sub.model", "Exclusive"
RESET_AT_REPLACEMENT: Final = "lite.sub.reset.offset.exclusive"
RESET_AT_REMOVAL: Final = "lite.sub.reset.offset.unsubscribe"
DEFAULT_LITE_QUOTA: Final = 2000


class ExponentialRetryPolicy(Body):
    """Pauses that increase by a factor, in ms."""

    initial: Int64 | None = None
    max: Int64 | None = None
    multiplier: Int64 | None = None


class CustomizedRetryPolicy(Body):
    """A list of pauses, in ms."""

    next: list[Int64] | None = None


class GroupRetryPolicy(Body):
    """Pauses before a message is delivered again, for the proxy of 5.x."""

    type: Literal["EXPONENTIAL", "CUSTOMIZED"] = "CUSTOMIZED"
    exponential_retry_policy: ExponentialRetryPolicy | None = None
    customized_retry_policy: CustomizedRetryPolicy | None = None


class SimpleSubscriptionData(Body):
    """The subscription that a group should have, for the metrics of 5.x."""

    topic: str | None = None
    expression_type: str | None = None
    expression: str | None = None
    version: Int64 = 0


class SubscriptionGroupConfig(Body):
    """Settings of a consumer group: body of 200, reply of 352.

    In a request, `attributes` are changes, as "+name" -> value and "-name" -> "".
    """

    group_name: str = ""
    consume_enable: bool = True
    consume_from_min_enable: bool = True
    consume_broadcast_enable: bool = True
    consume_message_orderly: bool = False
    retry_queue_nums: int = 1
    retry_max_times: int = 16
    broker_id: int = 0
    which_broker_when_consume_slowly: int = 1
    notify_consumer_ids_changed_enable: bool = True
    group_sys_flag: int = 0
    consume_timeout_minute: int = 15
    attributes: dict[str, str] = {}
    group_retry_policy: GroupRetryPolicy | None = None
    subscription_data_set: list[SimpleSubscriptionData] | None = None

    @property
    def is_ordered_by_key(self) -> bool:
        """Whether its pops lease single keys."""
        return self.attributes.get(ORDER_BY) == BY_KEY or LITE_TOPIC in self.attributes

    @property
    def lite_topic(self) -> str:
        """The topic of a lite consumer group; "" for other groups."""
        return self.attributes.get(LITE_TOPIC, "")

    @property
    def has_subscribers(self) -> bool:
        """Whether each client gets only the names to which it subscribes."""
        return LITE_TOPIC in self.attributes and not self.is_set(LITE_WILDCARD)

    @property
    def is_exclusive(self) -> bool:
        """Whether a new subscriber of a name replaces the old one."""
        return self.attributes.get(LITE_MODEL) == EXCLUSIVE

    @property
    def lite_quota(self) -> int:
        """To how many names a client may subscribe."""
        return whole_number(self.attributes.get(LITE_QUOTA, ""), DEFAULT_LITE_QUOTA)

    def is_set(self, name: str) -> bool:
        """Whether an attribute is true."""
        return self.attributes.get(name) == "true"


class SubscriptionGroupList(Body):
    """Body of 225."""

    group_config_list: list[SubscriptionGroupConfig] = []


class SubscriptionGroupTable(Body):
    """All groups of a broker: reply of 201, and the content of subscriptionGroup.json.

    Attributes:
        forbidden_table: group -> topic -> permission bits that the group lacks there.
    """

    subscription_group_table: dict[str, SubscriptionGroupConfig] = {}
    forbidden_table: dict[str, dict[str, int]] = {}
    data_version: DataVersion = msgspec.field(default_factory=DataVersion)


class ConsumerOffsetTable(Body):
    """Reply of 43 and the content of consumerOffset.json.

    Attributes:
        offset_table: "topic@group" -> queue id -> next offset to read.
        for_master: ledgermq, from a slave: those that clients committed at it while its master was
            away.
        lmq_rows: ledgermq: other state of these groups, which is no offset.
    """

    offset_table: dict[str, dict[int, int]] = {}
    for_master: dict[str, dict[int, int]] | None = None
    lmq_rows: dict[str, dict[int, int]] | None = None
    data_version: DataVersion = msgspec.field(default_factory=DataVersion)


class DelayOffsetTable(Body):
    """Reply of 45 and the content of delayOffset.json: delay level -> next schedule offset."""

    offset_table: dict[int, int] = {}
    data_version: DataVersion = msgspec.field(default_factory=DataVersion)


_DEFAULT_RETRIES: Final = SubscriptionGroupConfig().retry_max_times


def retry_limit(of_group: int, of_consumer: int | None) -> int:
    """Return the maximum number of retries for a message of an unordered pop.

    The consumer's limit applies if the consumer group has the default limit. Otherwise the lower
    of the two limits applies. A consumer without a limit gets that of its group.
    """
    if of_consumer is None:
        return of_group
    return of_consumer if of_group == _DEFAULT_RETRIES else min(of_group, of_consumer)
