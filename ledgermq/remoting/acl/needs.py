"""What the requests of producers and consumers need. No I/O.

For the other requests, users need what `operator_needs.py` says, and accounts of plain_acl.yml must
be administrators unless the request is in `READING`. So a new request is denied until it is listed.
"""

from collections.abc import Callable, Iterable
from typing import Final

from ledgermq.remoting.bodies.consumer import LockBatchBody
from ledgermq.remoting.bodies.heartbeat import HeartbeatData
from ledgermq.remoting.bodies.pop import BatchAckRequest
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import RemotingCommand

from .rules import RETRY_PREFIX, TRACE_TOPIC, Need, Perm

# Any account of plain_acl.yml may send these.
READING: Final[frozenset[int]] = frozenset(
    {
        # Name servers
        Code.GET_KV_CONFIG, Code.GET_KVLIST_BY_NAMESPACE, Code.GET_ROUTEINFO_BY_TOPIC,
        Code.GET_BROKER_CLUSTER_INFO, Code.GET_BROKER_MEMBER_GROUP, Code.GET_NAMESRV_CONFIG,
        Code.GET_ALL_TOPIC_LIST_FROM_NAMESERVER, Code.GET_TOPICS_BY_CLUSTER,
        Code.GET_SYSTEM_TOPIC_LIST_FROM_NS, Code.GET_UNIT_TOPIC_LIST,
        Code.GET_HAS_UNIT_SUB_TOPIC_LIST, Code.GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST,
        # Brokers
        Code.GET_ALL_TOPIC_CONFIG, Code.GET_TOPIC_CONFIG, Code.GET_SYSTEM_TOPIC_LIST_FROM_BROKER,
        Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG, Code.GET_SUBSCRIPTIONGROUP_CONFIG,
        Code.GET_ALL_CONSUMER_OFFSET, Code.GET_ALL_DELAY_OFFSET, Code.GET_BROKER_CONFIG,
        Code.GET_BROKER_RUNTIME_INFO, Code.VIEW_BROKER_STATS_DATA, Code.GET_BROKER_CONSUME_STATS,
        Code.GET_TOPIC_STATS_INFO, Code.GET_CONSUME_STATS, Code.GET_CONSUMER_CONNECTION_LIST,
        Code.GET_PRODUCER_CONNECTION_LIST, Code.GET_ALL_PRODUCER_INFO,
        Code.GET_BROKER_HA_STATUS, Code.GET_HOLDS,
        Code.GET_CONSUMER_RUNNING_INFO, Code.INVOKE_BROKER_TO_GET_CONSUMER_STATUS,
        Code.QUERY_TOPIC_CONSUME_BY_WHO, Code.QUERY_TOPICS_BY_CONSUMER, Code.QUERY_CONSUME_QUEUE,
        # Clients
        Code.SEARCH_OFFSET_BY_TIMESTAMP, Code.GET_MAX_OFFSET, Code.GET_MIN_OFFSET,
        Code.GET_EARLIEST_MSG_STORETIME, Code.CHECK_CLIENT_CONFIG, Code.QUERY_ASSIGNMENT,
        # They do not name the topic, which their handlers check.
        Code.END_TRANSACTION, Code.VIEW_MESSAGE_BY_ID,
    }
)  # fmt: skip

# The field with the topic that a request writes to.
_WRITTEN: Final[dict[int, str]] = {
    Code.SEND_MESSAGE: "topic",
    Code.SEND_MESSAGE_V2: "b",
    Code.SEND_BATCH_MESSAGE: "b",
    Code.SEND_REPLY_MESSAGE: "topic",
    Code.SEND_REPLY_MESSAGE_V2: "b",
    Code.RECALL_MESSAGE: "topic",
}
_REPLIES: Final = frozenset({Code.SEND_REPLY_MESSAGE, Code.SEND_REPLY_MESSAGE_V2})
_REPLY_TOPIC_END: Final = "_REPLY_TOPIC"
# The fields with the topic and the consumer group that a request reads as; "" for none.
_READ: Final[dict[int, tuple[str, str]]] = {
    Code.PULL_MESSAGE: ("topic", "consumerGroup"),
    Code.LITE_PULL_MESSAGE: ("topic", "consumerGroup"),
    Code.POP_MESSAGE: ("topic", "consumerGroup"),
    Code.NOTIFICATION: ("topic", "consumerGroup"),
    Code.POLLING_INFO: ("topic", "consumerGroup"),
    Code.ACK_MESSAGE: ("topic", "consumerGroup"),
    Code.CHANGE_MESSAGE_INVISIBLETIME: ("topic", "consumerGroup"),
    Code.UPDATE_CONSUMER_OFFSET: ("topic", "consumerGroup"),
    Code.QUERY_CONSUMER_OFFSET: ("topic", "consumerGroup"),
    Code.GET_CONSUMER_LIST_BY_GROUP: ("", "consumerGroup"),
    Code.UNREGISTER_CLIENT: ("", "consumerGroup"),
    Code.CONSUMER_SEND_MSG_BACK: ("originTopic", "group"),
    Code.QUERY_MESSAGE: ("topic", ""),
}
# A further action that allows the request; no account of plain_acl.yml has it.
_OR_PERM: Final[dict[int, int]] = {
    Code.QUERY_CONSUMER_OFFSET: Perm.GET,
    Code.GET_CONSUMER_LIST_BY_GROUP: Perm.GET,
    Code.QUERY_MESSAGE: Perm.GET,
    Code.POLLING_INFO: Perm.GET,
    Code.UPDATE_CONSUMER_OFFSET: Perm.UPDATE,
}
# For a message that was popped before, they name the retry topic of this group and topic.
_OF_POPPED: Final = frozenset({Code.ACK_MESSAGE, Code.CHANGE_MESSAGE_INVISIBLETIME})


def _heartbeat(body: bytes) -> Iterable[Need]:
    for consumer in HeartbeatData.decode(body).consumer_data_set:
        yield Need.group(consumer.group_name)
        for subscription in consumer.subscription_data_set:
            yield Need.topic(subscription.topic, Perm.SUB)


def _lock(body: bytes) -> Iterable[Need]:
    locked = LockBatchBody.decode(body)
    yield Need.group(locked.consumer_group)
    for topic in dict.fromkeys(queue.topic for queue in locked.mq_set):
        yield Need.topic(topic, Perm.SUB)


def _acknowledgements(body: bytes) -> Iterable[Need]:
    for ack in BatchAckRequest.decode(body).acks:
        yield Need.group(ack.consumer_group)
        yield Need.topic(ack.topic, Perm.SUB)


_BODIES: Final[dict[int, Callable[[bytes], Iterable[Need]]]] = {
    Code.HEART_BEAT: _heartbeat,
    Code.LOCK_BATCH_MQ: _lock,
    Code.UNLOCK_BATCH_MQ: _lock,
    Code.BATCH_ACK_MESSAGE: _acknowledgements,
}


def needs_of(command: RemotingCommand) -> list[Need] | None:
    """Return the permissions that a request needs; None: it needs an administrator.

    Raises:
        PeerError: the body cannot be decoded.
    """
    code, ext = command.code, command.ext
    if code in _WRITTEN:
        is_old_batch = "b" not in ext and code == Code.SEND_BATCH_MESSAGE
        topic = ext.get("topic" if is_old_batch else _WRITTEN[code], "")
        if topic == TRACE_TOPIC or (code in _REPLIES and topic.endswith(_REPLY_TOPIC_END)):
            return []
        return [Need.topic(topic, Perm.PUB)]
    if code in _READ:
        topic_field, group_field = _READ[code]
        topic, group = ext.get(topic_field, ""), ext.get(group_field)
        if code in _OF_POPPED:
            topic = topic.removeprefix(f"{RETRY_PREFIX}{group}_")
        perm = Perm.SUB | _OR_PERM.get(code, 0)
        needs = [Need.topic(topic, perm)] if topic_field else []
        return [*needs, Need.group(group, perm)] if group else needs
    if code in _BODIES:
        return list(_BODIES[code](command.body))
    return [] if code in READING else None
