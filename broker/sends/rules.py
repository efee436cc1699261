"""Checks sends and chooses their queue."""

import re
from collections.abc import Mapping
from random import randrange

from ledgermq.base.errors import PeerError, shortened
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.layout.route_check import RouteCheck
from ledgermq.broker.log.record_builder import RECORD_FIXED_BYTES
from ledgermq.broker.state import layouts, topics
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.layout import Phase, TopicLayout
from ledgermq.remoting.bodies.registration import TopicConfig, retired_topic
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.headers.send import LayoutChangedResponse, SendMessageRequest
from ledgermq.remoting.message import decode_properties
from ledgermq.remoting.message.batch import ITEM_FIXED_BYTES
from ledgermq.remoting.message.priority import PRIORITY, level_of
from ledgermq.remoting.message.properties import PropertyName, whole_number
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import INTERNAL_TOPIC, PERM_WRITE, RESTORE_GROUP

_INTERNAL = INTERNAL_TOPIC
# Maximum bytes that the records of a batch may need in addition to `maxMessageSize`.
_ENCODING_BYTES = 64 << 10
# Ordinal of V3_4_9.
_OWN_LIMIT_VERSION = 121
# A negative priority means that the message has none.
_WHOLE_NUMBER = re.compile(r"-?[0-9]{1,10}")


def check_send(config: BrokerConfig, body_bytes: int, header: SendMessageRequest) -> None:
    """Reject sends that this broker cannot store; the checks have upstream's order."""
    topics.refuse_internal(header.topic)
    topics.check_sendable(header.topic)
    if body_bytes > config.max_message_size:
        raise PeerError(
            ResponseCode.MESSAGE_ILLEGAL,
            f"message body of {body_bytes} bytes is over maxMessageSize {config.max_message_size}",
        )
    check_message(config, header.sys_flag, header.properties or "")


def check_message(config: BrokerConfig, sys_flag: int, properties: str) -> None:
    """Reject a single message with flags or properties that this broker does not accept."""
    is_half = property_value(properties, "TRAN_MSG") == "true"
    if (sys_flag & SysFlag.TRANSACTION_MASK and not is_half) or (
        is_half and config.reject_transaction_message
    ):
        raise PeerError(
            ResponseCode.NO_PERMISSION,
            f"broker {config.broker_name} takes no such message of a transaction: it needs the"
            " property TRAN_MSG, and rejectTransactionMessage=false",
        )
    check_properties(properties)


def check_delay_level(config: BrokerConfig, properties: str) -> None:
    """Reject a delay level above the highest, which RocketMQ's clients may use for that one."""
    level = whole_number(property_value(properties, PropertyName.DELAY) or "")
    if level > (count := len(config.message_delay_levels_ms)):
        raise PeerError(
            ResponseCode.MESSAGE_ILLEGAL,
            f"delay_level={level}, but this broker has {count} levels (messageDelayLevel). Give a"
            " lower level, or delay=",
        )


def check_batch(config: BrokerConfig, topic: str, body_bytes: int, count: int) -> None:
    """Reject a batch that has at least `count` messages, if their append would take too long.

    Source: `MessageExtEncoder` of RocketMQ 5 has the same limit.
    """
    size = body_bytes + count * (RECORD_FIXED_BYTES + len(topic.encode()) - ITEM_FIXED_BYTES)
    most = config.max_message_size + _ENCODING_BYTES
    if size > most:
        raise PeerError(
            ResponseCode.MESSAGE_ILLEGAL,
            f"the messages of the batch need at least {size} bytes in the log, more than"
            f" {most} (maxMessageSize and 64 KiB); send fewer at a time",
        )


def check_batched(properties: str) -> None:
    """Reject messages that cannot be in a batch.

    Delayed ones can, but are delivered at once, as in upstream: all of a batch are stored in one
    queue of their topic.
    """
    check_properties(properties)
    if property_value(properties, "TRAN_MSG") == "true":
        raise PeerError(
            ResponseCode.MESSAGE_ILLEGAL,
            "a batch cannot have messages of a transaction; send them alone",
        )


def check_properties(properties: str) -> None:
    """Reject messages that name the internal topic."""
    if _INTERNAL in properties:
        # As REAL_TOPIC or RETRY_TOPIC it could later move the message into the metadata.
        topics.refuse_internal(_INTERNAL)


def property_value(properties: str, name: str) -> str | None:
    """The value of a property; the last one if the name is repeated."""
    mark = f"{name}\x01"
    at = properties.rfind("\x02" + mark) + 1
    if at == 0 and not properties.startswith(mark):
        return None
    return properties[at + len(mark) :].split("\x02", 1)[0]


def max_deliveries(group: SubscriptionGroupConfig, own: int | None, version: int) -> int:
    """Maximum deliveries of a message before it becomes a dead letter.

    Args:
        group: the consumer group.
        own: the limit in the request; since version 3.4.9 of the client it overrides the group's.
        version: ordinal of the client's version.
    """
    return own if own is not None and version >= _OWN_LIMIT_VERSION else group.retry_max_times


def retired_rejection(broker_name: str, known: Mapping[str, TopicConfig]) -> RemotingCommand | None:
    """Return the response of a retired broker group to every send; its nodes may stop any time."""
    if (mark := retired_topic(broker_name)) not in known:
        return None
    return response(
        ResponseCode.NO_PERMISSION,
        f"the broker group {broker_name} is retired (it has the topic {mark}); choose a queue from"
        " the topic's present route",
    )


def is_closed(config: BrokerConfig, topic: TopicConfig) -> bool:
    """Whether sends to the topic are rejected: it is ordered or lite, and the broker not writable.

    Other topics accept sends without the write permission, as in upstream: producers stop sending
    when they read the route again. In an ordered topic, late messages would break the order.
    """
    return not config.broker_permission & PERM_WRITE and (topic.order or topic.is_lite)


def layout_rejection(
    header: SendMessageRequest, layout: TopicLayout, routes: RouteCheck, *, oneway: bool
) -> RemotingCommand | None:
    """Return the response to a send whose queue may be chosen by an old layout; else None.

    A one-way send is stored, because its sender would not repeat it.
    """
    mark = header.layout or 0
    if oneway or layouts.accepts(layouts.required_mark(layout), mark):
        return None
    may_differ = layout.phase is Phase.SETTLED and routes.is_complete(header.topic, layout, mark)
    offer = LayoutChangedResponse(layout=layout.mark if may_differ else 0)
    return response(
        ResponseCode.SYSTEM_BUSY,
        routes.problem(header.topic)
        or f"the queues of topic {header.topic} have changed, and this send could overtake"
        " messages with the same key; retry it for up to 35 s, then run mqadmin doctor",
        offer.to_ext(),
    )


def choose_queue(
    config: BrokerConfig, header: SendMessageRequest, topic: TopicConfig, properties: str | bytes
) -> int:
    """The queue that the request names; a random one if that is below 0.

    In a topic with priorities, the `properties` of the request's first message decide instead.

    Raises:
        PeerError: 16 the topic is closed to sends, 29 it has no such queue, 13 the priority is
            invalid.
    """
    if is_closed(config, topic):
        raise PeerError(
            ResponseCode.NO_PERMISSION,
            f"this broker accepts no sends to the ordered topic {header.topic}: brokerPermission is"
            f" {config.broker_permission}",
        )
    if not topic.perm and header.producer_group != RESTORE_GROUP:
        if topic.is_restoring:
            raise topics.being_restored(header.topic, ResponseCode.NO_PERMISSION)
        raise PeerError(
            ResponseCode.NO_PERMISSION,
            f"topic {header.topic} has permission 0, so nobody could read this message. Open it"
            " with mqadmin updateTopicPerm",
        )
    if topic.has_priorities:
        return checked_level(topic, properties)
    if header.queue_id < 0:
        return randrange(max(topic.write_queue_nums, 1))
    if header.queue_id >= max(topic.read_queue_nums, topic.write_queue_nums):
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"request queueId[{header.queue_id}] is illegal, topic {header.topic} has"
            f" {topic.write_queue_nums} queues to write to",
        )
    return header.queue_id


def checked_level(topic: TopicConfig, encoded: str | bytes) -> int:
    """Return the queue of a message with these properties, in a topic with priorities.

    Raises:
        PeerError: 13 the priority is invalid.
    """
    properties = decode_properties(encoded)
    text = properties.get(PRIORITY, "0")
    if not _WHOLE_NUMBER.fullmatch(text):
        raise PeerError(
            ResponseCode.MESSAGE_ILLEGAL,
            f"{PRIORITY}={shortened(text, 40)!r} is not a whole number of up to 10 digits; topic"
            f" {topic.topic_name} has the levels 0 to {topic.write_queue_nums - 1}",
        )
    return level_of(properties, topic.write_queue_nums)
