"""The topic and consumer group names that gRPC clients may use, and their permissions. No I/O."""

from functools import lru_cache
from typing import Final

from ledgermq.client.errors import InvalidArgument
from ledgermq.client.outgoing import check_group, check_topic
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.names import (
    BENCHMARK_TOPIC,
    CHECK_MAX_TIME_TOPIC,
    DEFAULT_TOPIC,
    HALF_TOPIC,
    OFFSET_MOVED_TOPIC,
    OP_HALF_TOPIC,
    SCHEDULE_TOPIC,
    SELF_TEST_TOPIC,
    SYSTEM_PREFIX,
    TRACE_TOPIC,
)

from .status import Code, Rejection

# Source: TopicValidator and MixAll of RocketMQ.
_SYSTEM_TOPICS: Final = frozenset(
    {
        BENCHMARK_TOPIC,
        "CHECKPOINT_TOPIC",
        OFFSET_MOVED_TOPIC,
        TRACE_TOPIC,
        HALF_TOPIC,
        OP_HALF_TOPIC,
        SCHEDULE_TOPIC,
        SELF_TEST_TOPIC,
        DEFAULT_TOPIC,
        CHECK_MAX_TIME_TOPIC,
    }
)
_SYSTEM_TOPIC_PREFIXES: Final = (SYSTEM_PREFIX, "RMQ_SYS_LEDGERMQ_")
_SYSTEM_GROUP_PREFIX: Final = "CID_RMQ_SYS_"
# The size of the caches that have an entry for each topic or consumer group in use.
MAX_CACHED_NAMES: Final = 16_384


@lru_cache(maxsize=MAX_CACHED_NAMES)
def needs_to_publish(topic: str) -> tuple[Need, ...]:
    """Return the permissions for sending to a topic; reject an invalid name."""
    check_topic_name(topic)
    return (Need.topic(topic, Perm.PUB),)


@lru_cache(maxsize=MAX_CACHED_NAMES)
def needs_to_consume(topic: str, group: str) -> tuple[Need, ...]:
    """Return the permissions for receiving from a topic; reject an invalid name."""
    check_topic_name(topic)
    check_group_name(group)
    return Need.topic(topic, Perm.SUB), Need.group(group)


def check_topic_name(name: str) -> None:
    """Reject a malformed topic name, and the name of a system topic."""
    try:
        check_topic(name)
    except InvalidArgument as e:
        raise Rejection(Code.ILLEGAL_TOPIC, str(e)) from e
    if name in _SYSTEM_TOPICS or name.startswith(_SYSTEM_TOPIC_PREFIXES):
        raise Rejection(Code.ILLEGAL_TOPIC, f"{name} is a system topic; use another name")


def check_group_name(name: str) -> None:
    """Reject a malformed consumer group name, and the name of a system group."""
    try:
        check_group(name)
    except InvalidArgument as e:
        raise Rejection(Code.ILLEGAL_CONSUMER_GROUP, str(e)) from e
    if name.startswith(_SYSTEM_GROUP_PREFIX):
        reason = f"{name} is a system consumer group; use another name"
        raise Rejection(Code.ILLEGAL_CONSUMER_GROUP, reason)
