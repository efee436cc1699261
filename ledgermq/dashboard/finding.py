"""Finds messages: by key, by id, or at a place."""

from collections.abc import Iterable
from typing import NamedTuple

from ledgermq.base.errors import PeerError
from ledgermq.base.net.addresses import join_address
from ledgermq.client.admin.session import Session, TopicMissingError, readable_address
from ledgermq.client.admin.session_reads import (
    ReadRange,
    newest_first,
    read_messages,
    readable_queues,
)
from ledgermq.client.errors import AdminError
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.query import QueryMessageRequest, ViewMessageRequest
from ledgermq.remoting.message import MessageExt, decode_records, parse_offset_msg_id
from ledgermq.remoting.names import TOOLS_GROUP, TRACE_TOPIC

_EVER_MS = (1 << 63) - 1


async def by_key(
    session: Session, topic: str, key: str, count: int, *, unique: bool = False
) -> list[MessageExt]:
    """Return the messages with a key, or with a sender's id if `unique` (12)."""
    header = QueryMessageRequest(
        topic=topic,
        key=key,
        max_num=count,
        begin_timestamp=0,
        end_timestamp=_EVER_MS,
        unique_key_query=unique,
    )
    found = []
    for broker in (await session.route(topic)).broker_datas:
        if address := readable_address(broker):
            answer = await session.call_broker(
                address, RequestCode.QUERY_MESSAGE, header, accept={ResponseCode.QUERY_NOT_FOUND}
            )
            for message in decode_records(answer.body):
                message.broker_name = broker.broker_name
                found.append(message)
    return newest_first(found)


async def by_offset_id(session: Session, offset_id: str) -> list[MessageExt]:
    """Return the message with an id that a broker of this cluster has made (33)."""
    try:
        known = parse_offset_msg_id(offset_id)
    except PeerError:
        return []
    address = join_address(known.ip, known.port)
    for name, data in (await session.cluster_info()).broker_addr_table.items():
        if address in data.broker_addrs.values():
            header = ViewMessageRequest(offset=known.offset)
            answer = await session.call_broker(
                address, RequestCode.VIEW_MESSAGE_BY_ID, header, accept={ResponseCode.SYSTEM_ERROR}
            )
            found = decode_records(answer.body)
            for message in found:
                message.broker_name = name
            return found
    return []


class Place(NamedTuple):
    """Where a message is; it stays there when another node leads."""

    topic: str
    broker: str
    queue: int
    offset: int


def place_of(message: MessageExt) -> Place:
    """Return where a message is."""
    return Place(message.topic, message.broker_name, message.queue_id, message.queue_offset)


async def message_at(session: Session, place: Place) -> MessageExt:
    """Return the message at a place.

    Raises:
        AdminError: there is none.
    """
    route = await session.route(place.topic)
    [queue] = readable_queues(route, place.topic, place.broker, place.queue)
    wanted = ReadRange(TOOLS_GROUP, place.offset, None, None)
    async for message in read_messages(session, queue, wanted, 1):
        if message.queue_offset == place.offset:
            return message
    raise AdminError(
        f"{place.topic} has no message {place.offset} in queue {place.queue} of {place.broker}",
        "Old messages are removed after fileReservedTime hours",
    )


class Report(NamedTuple):
    """What a client has reported about a message: that it sent it, or that it consumed it."""

    sent: bool
    group: str
    host: str
    at_ms: int
    took_ms: int
    succeeded: bool


async def reports(session: Session, msg_id: str) -> list[Report]:
    """Return the reports about a message; clients send them if their tracing is enabled."""
    try:
        found = await by_key(session, TRACE_TOPIC, msg_id, 64)
    except TopicMissingError:
        return []
    return sorted(
        (report for message in found for report in _read_reports(message, msg_id)),
        key=lambda report: report.at_ms,
    )


def _read_reports(message: MessageExt, msg_id: str) -> Iterable[Report]:
    """Read the records of a trace message, whose fields end with control characters."""
    host = message.born_host.rpartition(":")[0]
    for record in message.body.decode(errors="replace").split("\x02"):
        fields = record.split("\x01")
        if fields[0] == "Pub" and len(fields) > 12 and fields[5] == msg_id:
            succeeded = fields[12 + (len(fields) > 13)] == "true"
            yield Report(True, fields[3], host, _int(fields[1]), _int(fields[10]), succeeded)
        elif fields[0] == "SubAfter" and len(fields) > 8 and fields[2] == msg_id:
            succeeded = fields[4] == "true"
            yield Report(False, fields[8], host, _int(fields[7]), _int(fields[3]), succeeded)


def _int(text: str) -> int:
    return int(text) if text.isascii() and text.isdecimal() else 0
