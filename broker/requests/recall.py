"""Recalls of timer messages: 370. The response to a send has the handle that names the message."""

from ledgermq.broker.delivery.delay_rules import RECALLS, recall_key
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.state.topics import PERM_WRITE
from ledgermq.remoting.clock import wall_ms
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.errors import PeerError
from ledgermq.remoting.forwarding import client_address
from ledgermq.remoting.headers.send import RecallMessageRequest
from ledgermq.remoting.message.ids import pack_host
from ledgermq.remoting.message.properties import PropertyName, join_properties
from ledgermq.remoting.message.recall_handle import RecallHandle

from .broker import Broker


async def recall(
    broker: Broker, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """370: do not deliver a timer message. Source: RecallMessageProcessor of RocketMQ."""
    try:
        unique = await _recall(broker, connection, command)
        reply = response(ResponseCode.SUCCESS, ext={"msgId": unique})
    except PeerError as e:
        reply = response(e.code, e.remark)
    # Java clients trace a recall, even a rejected one, only if its response names the region.
    reply.ext[PropertyName.MSG_REGION] = broker.config.region_id
    return reply


async def _recall(broker: Broker, connection: Connection, command: RemotingCommand) -> str:
    """Store the recall; return the unique key of the recalled message."""
    config = broker.config
    if not config.recall_message_enable:
        raise PeerError(ResponseCode.NO_PERMISSION, "recall failed: recallMessageEnable=false")
    is_writable = config.broker_permission & PERM_WRITE
    if not (is_writable or config.allow_recall_when_broker_not_writeable):
        raise PeerError(
            ResponseCode.SERVICE_NOT_AVAILABLE, "recall failed: this broker is not writable"
        )
    header = RecallMessageRequest.of(command)
    if header.topic not in broker.metadata.topics:
        raise PeerError(
            ResponseCode.TOPIC_NOT_EXIST, f"recall failed, the topic[{header.topic}] not exist"
        )
    try:
        topic, name, due, unique = RecallHandle.parse(header.recall_handle)
    except ValueError as e:
        raise _invalid(str(e)) from e
    if (topic, name) != (header.topic, config.broker_name):
        raise _invalid(f"it is for topic {topic} of broker {name}")
    now_ms = wall_ms()
    properties = {
        PropertyName.TAGS: "_RECALL_TAG_",
        PropertyName.UNIQ_KEY: unique,
        "TIMER_DELIVER_MS": due,
        RECALLS: recall_key({PropertyName.REAL_TOPIC: topic, PropertyName.UNIQ_KEY: unique}),
    }
    message = OutgoingRecord(
        topic,
        0,
        b"0",
        join_properties(properties).encode(),
        0,
        0,
        now_ms,
        pack_host(client_address(connection, command)),
    )
    if not await broker.delivery.delayed.recall(message):
        raise _invalid("the message was due already")
    return unique


def _invalid(reason: str) -> PeerError:
    return PeerError(ResponseCode.ILLEGAL_OPERATION, f"recall handle is invalid: {reason}")
