"""Recalls of timer messages. The response to a send has the handle that names the message.

A send that was repeated may be stored twice. With a relative delay, its copies are due at different
times, and the handle has only one of them. The key index finds the others; each gets a recall.
"""

from typing import Final

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.delivery.delay_rules import RECALLS, TIMER_OUT, recall_key
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.stored_message import read_stored
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.sends.repeat_rules import client_properties
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import LANGUAGE, RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.forwarding import client_address
from ledgermq.remoting.headers.send import RecallMessageRequest
from ledgermq.remoting.message.ids import pack_host
from ledgermq.remoting.message.properties import PropertyName, decode_properties, join_properties
from ledgermq.remoting.message.recall_handle import RecallHandle
from ledgermq.remoting.names import PERM_WRITE, WHEEL_TOPIC

# Java clients repeat a send for this long. Source: sendMsgTimeout of DefaultMQProducer.
_REPEAT_MS: Final = 3000
# Maximum number of records with the key of a recall that are compared, the newest ones.
_MAX_RECORDS: Final = 64
_END_OF_TIME_MS: Final = 1 << 62


@serves(RequestCode.RECALL_MESSAGE)
async def recall(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Do not deliver a timer message. Source: RecallMessageProcessor of RocketMQ."""
    try:
        unique = await _recall(broker, connection, command)
        reply = response(ResponseCode.SUCCESS, ext={"msgId": unique})
    except PeerError as e:
        reply = response(e.code, e.remark)
    # Java clients trace a recall, even a rejected one, only if its response names the region.
    reply.ext[PropertyName.MSG_REGION] = broker.config.region_id
    return reply


async def _recall(broker: RequestContext, connection: Connection, command: RemotingCommand) -> str:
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
        handle = RecallHandle.parse(header.recall_handle)
    except ValueError as e:
        raise _invalid(str(e)) from e
    if (handle.topic, handle.broker_name) != (header.topic, config.broker_name):
        raise _invalid(f"it is for topic {handle.topic} of broker {handle.broker_name}")
    host, delayed = pack_host(client_address(connection, command)), broker.delivery.delayed
    if not await delayed.recall(_record(handle, handle.due_ms, host)):
        raise _invalid("the message was due already")
    for due in await _other_due_times(broker, handle, reuses_keys=command.language != LANGUAGE):
        if not await delayed.recall(_record(handle, due, host)):
            raise _invalid("the message was stored twice, and the first copy was due already")
    return handle.unique_key


def _record(handle: RecallHandle, due: str, born_host: bytes) -> OutgoingRecord:
    """Return the recall of the copy that is due at this time."""
    topic, unique = handle.topic, handle.unique_key
    properties = {
        PropertyName.TAGS: "_RECALL_TAG_",
        PropertyName.UNIQ_KEY: unique,
        "TIMER_DELIVER_MS": due,
        RECALLS: recall_key({PropertyName.REAL_TOPIC: topic, PropertyName.UNIQ_KEY: unique}),
    }
    encoded = join_properties(properties).encode()
    return OutgoingRecord(topic, 0, b"0", encoded, 0, 0, wall_ms(), born_host)


async def _other_due_times(
    broker: RequestContext, handle: RecallHandle, *, reuses_keys: bool
) -> list[str]:
    """Return when the copies of other attempts of a send are due, the earliest first.

    With `reuses_keys`, the client may give several sends one key, even equal ones; only those
    within `_REPEAT_MS` count. The Python client also asks groups that lack the handle's message.
    """
    copies = await _stored_copies(broker, handle)
    named = copies.pop(handle.due_ms, None)
    if named is None:
        return [] if reuses_keys else sorted(copies)
    within_ms = _REPEAT_MS if reuses_keys else _END_OF_TIME_MS
    return sorted(due for due, copy in copies.items() if _is_repeat(copy, named, within_ms))


def _is_repeat(one: OutgoingRecord, other: OutgoingRecord, within_ms: int) -> bool:
    return (
        abs(one.born_timestamp_ms - other.born_timestamp_ms) <= within_ms
        and one.body == other.body
        and client_properties(one.properties) == client_properties(other.properties)
    )


async def _stored_copies(broker: RequestContext, handle: RecallHandle) -> dict[str, OutgoingRecord]:
    """Return the timer messages with the topic and the key of a handle, by their due time."""
    index, copies = broker.engine.index, dict[str, OutgoingRecord]()
    if index is None:
        return copies
    found = await index.query(WHEEL_TOPIC, handle.unique_key, _MAX_RECORDS, 0, _END_OF_TIME_MS)
    for offset in found.offsets:
        if record := await broker.reader.read_record(offset):
            copy = read_stored(record)
            properties = decode_properties(copy.properties)
            names = properties.get(PropertyName.REAL_TOPIC), properties.get(PropertyName.UNIQ_KEY)
            if names == (handle.topic, handle.unique_key) and TIMER_OUT in properties:
                copies[properties[TIMER_OUT]] = copy
    return copies


def _invalid(reason: str) -> PeerError:
    return PeerError(ResponseCode.ILLEGAL_OPERATION, f"recall handle is invalid: {reason}")
