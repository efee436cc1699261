"""Offsets, units and single messages of queues."""

from ledgermq.base import budget
from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.state import topics
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.bodies.consumer import ConsumeQueueBody, ConsumeQueueUnit
from ledgermq.remoting.bodies.stats import ConsumeTimeSpans, MessageQueue, QueueTimeSpan
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.offset import (
    ConsumeTimeSpanRequest,
    EarliestStoreTimeResponse,
    OffsetResponse,
    QueueOffsetRequest,
    SearchOffsetRequest,
)
from ledgermq.remoting.headers.query import QueryConsumeQueueRequest, ViewMessageRequest
from ledgermq.remoting.message import PropertyName, decode_properties, peek_record
from ledgermq.remoting.names import INTERNAL_TOPIC

from .leader_host import with_leader_host

# Assumed size of a record before it is read; from the default maxMessageSize.
_LONG_RECORD_BYTES = 4 << 20
_INTERNAL_TOPIC_BYTES = INTERNAL_TOPIC.encode()
_MAX_UNITS = 10_000


@serves(RequestCode.SEARCH_OFFSET_BY_TIMESTAMP)
async def search_offset(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The queue offset at a store time."""
    header = SearchOffsetRequest.of(command)
    topics.refuse_internal(header.topic)
    upper = (header.boundary_type or "").lower() == "upper"
    offset = await broker.reader.offset_by_time(
        header.topic, header.queue_id, header.timestamp, upper
    )
    return _offset(offset)


@serves(RequestCode.GET_MAX_OFFSET)
def max_offset(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The offset of the next message; 0 for a queue without messages."""
    header = _queue(command)
    return _offset(broker.reader.max_offset(header.topic, header.queue_id))


@serves(RequestCode.GET_MIN_OFFSET)
async def min_offset(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The offset of the oldest message kept."""
    header = _queue(command)
    return _offset(await broker.reader.first_offset(header.topic, header.queue_id))


@serves(RequestCode.GET_EARLIEST_MSG_STORETIME)
async def earliest_store_time(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The store time of the oldest message kept; -1 for a queue without messages."""
    header = _queue(command)
    oldest = await broker.reader.first_offset(header.topic, header.queue_id)
    stored_ms = await broker.reader.store_time_at(header.topic, header.queue_id, oldest)
    answer = EarliestStoreTimeResponse(timestamp=-1 if stored_ms is None else stored_ms)
    return response(ResponseCode.SUCCESS, ext=answer.to_ext())


@serves(RequestCode.QUERY_CONSUME_TIME_SPAN)
async def consume_time_spans(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """For each queue of a topic: its store times, and how far a consumer group is behind."""
    header = ConsumeTimeSpanRequest.of(command)
    topics.refuse_internal(header.topic)
    topic = broker.metadata.topics.get(header.topic)
    if topic is None:
        raise PeerError(ResponseCode.TOPIC_NOT_EXIST, f"topic[{header.topic}] not exist")
    queue_ids = range(max(topic.read_queue_nums, topic.write_queue_nums))
    spans = [await _time_span(broker, header.group, header.topic, at) for at in queue_ids]
    return await connection.answer_parts(
        ConsumeTimeSpans(consume_time_span_set=spans).encode_parts()
    )


async def _time_span(
    broker: RequestContext, group: str, topic: str, queue_id: int
) -> QueueTimeSpan:
    await budget.pause()
    reader = broker.reader
    first, end = await reader.first_offset(topic, queue_id), reader.max_offset(topic, queue_id)
    following = min(max(broker.node.query_offset(group, topic, queue_id) or 0, first), end)

    async def stored_ms(offset: int) -> int:
        found = (
            await reader.store_time_at(topic, queue_id, offset) if first <= offset < end else None
        )
        return -1 if found is None else found

    following_ms = await stored_ms(following)
    return QueueTimeSpan(
        message_queue=MessageQueue(
            topic=topic, broker_name=broker.config.broker_name, queue_id=queue_id
        ),
        min_time_stamp=await stored_ms(first),
        max_time_stamp=await stored_ms(end - 1),
        consume_time_stamp=await stored_ms(max(following - 1, first)),
        delay_time=0 if following_ms < 0 else max(wall_ms() - following_ms, 0),
    )


@serves(RequestCode.VIEW_MESSAGE_BY_ID)
async def view_message(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The record at a commitlog offset, which is part of a message id."""
    header = ViewMessageRequest.of(command)
    await connection.limits.answers.wait(_LONG_RECORD_BYTES)
    record = await broker.reader.find_record(header.offset)
    if record is None or peek_record(record).topic == _INTERNAL_TOPIC_BYTES:
        raise PeerError(
            ResponseCode.SYSTEM_ERROR, f"no message begins at commitlog offset {header.offset}"
        )
    topic = _topic_of(record)
    need = Need.topic(topic, Perm.SUB | Perm.GET)
    if not broker.access.allows(connection, command, need):
        raise PeerError(
            ResponseCode.NO_PERMISSION,
            f"AclException: No permission to read this message. It needs {need}.",
        )
    if broker.has_expired(record):
        raise PeerError(
            ResponseCode.SYSTEM_ERROR,
            f"the message at commitlog offset {header.offset} has expired in topic {topic}",
        )
    if await broker.reader.was_deleted(record, header.offset):
        raise PeerError(
            ResponseCode.SYSTEM_ERROR,
            f"the message at commitlog offset {header.offset} was deleted with its topic {topic}",
        )
    return response(ResponseCode.SUCCESS, body=with_leader_host(broker, command, record))


@serves(RequestCode.QUERY_CONSUME_QUEUE)
async def query_queue(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Up to `count` units, and the subscription of a group if the request names one."""
    header = QueryConsumeQueueRequest.of(command)
    topic, queue_id = header.topic, header.queue_id
    topics.refuse_internal(topic)
    topics.check_queue(broker.metadata.topics, topic, queue_id)
    found = await broker.reader.find_later(
        topic,
        queue_id,
        header.index,
        max_count=max(1, min(header.count, _MAX_UNITS)),
        max_bytes=1 << 62,
        codes=None,
    )
    body = ConsumeQueueBody(
        queue_data=[
            ConsumeQueueUnit(
                physic_offset=u.physical_offset, physic_size=u.size, tags_code=u.tags_code
            )
            for u in found.units
        ],
        min_queue_index=await broker.reader.first_offset(topic, queue_id),
        max_queue_index=found.max_offset,
    )
    if header.consumer_group:
        body.subscription_data = broker.clients.subscription(header.consumer_group, topic)
        if body.subscription_data is None:
            body.filter_data = f"{header.consumer_group}@{topic} is not online!"
    return response(ResponseCode.SUCCESS, body=body.encode())


def _topic_of(record: bytes) -> str:
    """The topic for which a message was sent, also while it waits in an internal one."""
    peek = peek_record(record)
    return decode_properties(peek.properties).get(PropertyName.REAL_TOPIC) or peek.topic.decode()


def _queue(command: RemotingCommand) -> QueueOffsetRequest:
    header = QueueOffsetRequest.of(command)
    topics.refuse_internal(header.topic)
    return header


def _offset(offset: int) -> RemotingCommand:
    return response(ResponseCode.SUCCESS, ext=OffsetResponse(offset=offset).to_ext())
