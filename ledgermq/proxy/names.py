"""The topic and consumer group names that gRPC clients may use. No I/O."""

from functools import lru_cache
from typing import Final

from ledgermq.client.errors import InvalidArgument
from ledgermq.client.outgoing import check_group, check_topic

from .status import Code, Rejection

# Source: TopicValidator and MixAll of RocketMQ.
_SYSTEM_TOPICS: Final = frozenset(
    {
        "BenchmarkTest",
        "CHECKPOINT_TOPIC",
        "OFFSET_MOVED_EVENT",
        "RMQ_SYS_TRACE_TOPIC",
        "RMQ_SYS_TRANS_HALF_TOPIC",
        "RMQ_SYS_TRANS_OP_HALF_TOPIC",
        "SCHEDULE_TOPIC_XXXX",
        "SELF_TEST_TOPIC",
        "TBW102",
        "TRANS_CHECK_MAX_TIME_TOPIC",
    }
)
_SYSTEM_TOPIC_PREFIXES: Final = ("rmq_sys_", "RMQ_SYS_LEDGERMQ_")
_SYSTEM_GROUP_PREFIX: Final = "CID_RMQ_SYS_"


@lru_cache(maxsize=4096)  # every send checks its topic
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
