"""Operations on stored messages: find them by key, by id or at a place; consume or recall one."""

from contextlib import aclosing
from functools import partial
from typing import NamedTuple

from ledgermq.base.checksum import crc32
from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.net.addresses import join_address
from ledgermq.base.tasks import gather
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import ConsumeMessageDirectlyResult, ConsumeQueueBody
from ledgermq.remoting.bodies.route import BrokerData
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import ConsumeMessageDirectlyRequest
from ledgermq.remoting.headers.query import (
    QueryConsumeQueueRequest,
    ViewMessageRequest,
)
from ledgermq.remoting.headers.send import RecallMessageRequest
from ledgermq.remoting.hedged_requests import ask_in_turn
from ledgermq.remoting.message import MessageExt, decode_records, parse_offset_msg_id
from ledgermq.remoting.message.recall_handle import RecallHandle
from ledgermq.remoting.names import TOOLS_GROUP

from .key_queries import query_key
from .session import Session
from .session_reads import (
    ReadRange,
    read_messages,
    readable_queues,
)


async def by_key(
    session: Session,
    topic: str,
    key: str,
    count: int,
    *,
    unique: bool = False,
    begin_ms: int | None = None,
    end_ms: int | None = None,
) -> list[MessageExt]:
    """Return the newest messages with a key, or with a sender's id if `unique`; the oldest first.

    Raises:
        AdminError: a broker group could not be searched; `query_key` returns the others' messages.
    """
    result = await query_key(
        session, topic, key, count, unique=unique, begin_ms=begin_ms, end_ms=end_ms
    )
    result.check()
    return result.messages


async def record_at(session: Session, address: str, position: int) -> bytes:
    """Return the record at a position of a broker's log."""
    header = ViewMessageRequest(offset=position)
    return (await session.call_broker(address, RequestCode.VIEW_MESSAGE_BY_ID, header)).body


async def has_record(session: Session, address: str, position: int, crc: int) -> bool:
    """Return whether a broker serves a message with this CRC-32 at a position of its log."""
    code, header = RequestCode.VIEW_MESSAGE_BY_ID, ViewMessageRequest(offset=position)
    found = await session.call_broker(address, code, header, accept=[ResponseCode.SYSTEM_ERROR])
    return found.code == ResponseCode.SUCCESS and crc32(found.body) == crc


async def by_offset_id(session: Session, offset_id: str) -> list[MessageExt]:
    """Return the message with an id that a broker of this cluster has made; ask no other host.

    The node in the id may be dead or removed, and another broker group may have its address now.
    All nodes of a group have a record at the same position, and the record contains its id.

    Raises:
        AdminError: it was not found, and a broker group has rejected the query or not responded.
    """
    try:
        known = parse_offset_msg_id(offset_id)
    except PeerError:
        return []
    address = join_address(known.ip, known.port)
    info = await session.cluster_info()
    groups, relayed = info.broker_addr_table.values(), info.lmq_relay_addresses or {}
    owners = [
        g for g in groups if address in (*g.broker_addrs.values(), relayed.get(g.broker_name))
    ]
    outcomes: list[MessageExt | LedgerMQError | None] = []
    for asked in (owners, [group for group in groups if group not in owners]):
        outcomes += await gather(*(_ask_group(session, g, known.offset) for g in asked))
        for found in outcomes:
            if isinstance(found, MessageExt) and found.offset_msg_id == offset_id.upper():
                return [found]
    # A C++ consumer's id names the node that has served the message; other ids may name a relay.
    if owners and isinstance(outcomes[0], MessageExt):
        return [outcomes[0]]
    for problem in outcomes[: len(owners)] or outcomes:
        if isinstance(problem, LedgerMQError):
            raise problem
    return []


async def _ask_group(
    session: Session, group: BrokerData, position: int
) -> MessageExt | LedgerMQError | None:
    """Return the message at a position of a broker group's log, or why no node could tell."""
    ask = partial(
        session.call_broker,
        code=RequestCode.VIEW_MESSAGE_BY_ID,
        header=ViewMessageRequest(offset=position),
        accept=[ResponseCode.SYSTEM_ERROR],
    )
    addresses = [address for _, address in sorted(group.broker_addrs.items())]
    problems = []
    async with aclosing(ask_in_turn(addresses, ask)) as responses:
        async for address, response in responses:
            if isinstance(response, LedgerMQError):
                problems.append(response)
            elif response.code == ResponseCode.SUCCESS:
                [message] = decode_records(response.body)
                message.broker_name = group.broker_name
                return message
            elif address == group.leader:  # a follower may be behind
                return None
    return problems[-1] if problems and len(problems) == len(addresses) else None


async def queue_units(
    session: Session, address: str, query: QueryConsumeQueueRequest
) -> ConsumeQueueBody:
    """Return units of a consume queue."""
    return await session.read(address, RequestCode.QUERY_CONSUME_QUEUE, ConsumeQueueBody, query)


async def consume_directly(
    session: Session, address: str, group: str, client_id: str, offset_id: str
) -> ConsumeMessageDirectlyResult:
    """Let one consumer process a message of the broker at `address`; return its result."""
    code = RequestCode.CONSUME_MESSAGE_DIRECTLY
    header = ConsumeMessageDirectlyRequest(
        consumer_group=group, client_id=client_id, msg_id=offset_id
    )
    return await session.read(address, code, ConsumeMessageDirectlyResult, header)


async def recall(session: Session, leader: str, handle: RecallHandle) -> bool:
    """Recall a timer message; return False if it has become due."""
    header = RecallMessageRequest(topic=handle.topic, recall_handle=handle.text())
    response = await session.call_broker(
        leader, RequestCode.RECALL_MESSAGE, header, accept={ResponseCode.ILLEGAL_OPERATION}
    )
    return response.code == ResponseCode.SUCCESS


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
