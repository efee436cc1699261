"""Queries of messages by key."""

from collections.abc import AsyncIterator

from ledgermq.base.errors import PeerError
from ledgermq.broker.key_index.index_view import IS_BEHIND, IndexView
from ledgermq.broker.key_index.key_index import Found
from ledgermq.broker.key_index.record_keys import keys_of
from ledgermq.broker.log.damage import passing_losses
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.state import topics
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.query import (
    ANSWERED_ELSEWHERE,
    QueryMessageRequest,
    QueryMessageResponse,
)
from ledgermq.remoting.message import peek_record

from .leader_host import with_leader_host

# Most messages in the answer to a query by message id. Source: defaultQueryMaxNum.
_UNIQUE_KEY_COUNT = 32
# Clients refuse frames of more than 16 MiB.
_MAX_ANSWER_BYTES = 15 << 20
_NOT_FOUND = "can not find message, maybe time range not correct"


@serves(RequestCode.QUERY_MESSAGE)
async def query_message(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The records with a key, oldest first.

    Java's client asks every broker name of a route and shows all results, and the write aliases
    name a group several times. So the leader serves the query for the group, and only one of the
    equal queries that a client sends at once. Followers serve it while there is no leader.
    """
    header = QueryMessageRequest.of(command)
    topics.refuse_internal(header.topic)
    query = connection, tuple(command.ext.values())
    has_aliases = connection.sends_copies and command.language != "PYTHON"
    is_copy = has_aliases and query in broker.running_queries
    if is_copy or not _answers(broker, connection, command):
        return response(ResponseCode.QUERY_NOT_FOUND, ANSWERED_ELSEWHERE)
    broker.running_queries.add(query)
    may_lag = not broker.node.ready
    try:
        await connection.limits.answers.wait(_MAX_ANSWER_BYTES)
        found, records, has_more = await find(broker, header)
    finally:
        broker.running_queries.discard(query)
    # As in upstream, the end of the index is 0 when it had no match.
    ends = (found.last_store_ms, found.last_offset) if found.offsets else (0, 0)
    answer = QueryMessageResponse(
        index_last_update_timestamp=ends[0],
        index_last_update_phyoffset=ends[1],
        lmq_has_more=has_more,
        lmq_may_lag=may_lag or None,
        lmq_unindexed=broker.engine.index is None or None,
    )
    if not records:
        return response(ResponseCode.QUERY_NOT_FOUND, _NOT_FOUND, ext=answer.to_ext())
    body = with_leader_host(broker, command, records)
    return response(ResponseCode.SUCCESS, ext=answer.to_ext(), body=body)


def _answers(broker: RequestContext, connection: Connection, command: RemotingCommand) -> bool:
    """Whether this node serves a query for its group.

    A route with a group address also names the leader's own address, and Java asks both. Only a
    shared socket has a port that tells the two apart. A relay dials only the node's own address.
    """
    config = broker.config
    is_shared = config.has_group_address and config.group_address_socket_dir
    asks_both = is_shared and command.language == "JAVA" and not connection.follows_leader
    if asks_both and broker.registrar.routes_have_group_address():
        port = config.group_place[1]
        return int(connection.local.rpartition(":")[2]) in {port, port - 2}
    return broker.node.leader_address is None


async def find(broker: RequestContext, header: QueryMessageRequest) -> tuple[Found, bytes, bool]:
    """The index's result, the matching records in the log's order, and whether there may be more.

    Raises:
        PeerError: the index is being built or repaired, unless it has the wanted message id.
    """
    return await passing_losses(lambda: _find(broker, header))


async def _find(broker: RequestContext, header: QueryMessageRequest) -> tuple[Found, bytes, bool]:
    wanted = _UNIQUE_KEY_COUNT if header.unique_key_query else header.max_num
    count = min(wanted, broker.config.max_msgs_num_batch)
    index = broker.engine.index
    if index is None or count <= 0:
        return Found([], 0, 0), b"", False
    is_current = await index.catch_up()
    [found] = await index.look_up(
        [(header.topic, header.key)], count + 1, header.begin_timestamp, header.end_timestamp
    )
    is_current = is_current and index.index.broken is None
    records: dict[bytes, None] = {}
    room, has_more = _MAX_ANSWER_BYTES, len(found.offsets) > count
    async for record in _candidates(broker, index, header, found, count + 1):
        if record is None:
            has_more = True
        elif record not in records and _matches(header, record) and not broker.has_expired(record):
            room -= len(record)
            if (room < 0 and records) or len(records) >= count:
                has_more = True
                break
            records[record] = None
    if not (is_current or (header.unique_key_query and records)):
        raise PeerError(ResponseCode.SYSTEM_BUSY, IS_BEHIND)
    return found, b"".join(reversed(records)), has_more


async def _candidates(
    broker: RequestContext, index: IndexView, header: QueryMessageRequest, found: Found, count: int
) -> AsyncIterator[bytes | None]:
    """Yield the local records with the key's hash, then what `with_key` does; the newest first."""
    for offset in dict.fromkeys(found.offsets):  # a record may contain the key twice
        if record := await broker.reader.read_queued_record(offset):
            yield record
    parcels = broker.engine.parcels
    async for carried in parcels.with_key(
        index, header.topic, header.key, count, header.begin_timestamp
    ):
        yield carried


def _matches(header: QueryMessageRequest, record: bytes) -> bool:
    """Whether the record has the topic, key and time; the index has only hashes and seconds."""
    peek = peek_record(record)
    return (
        peek.topic == header.topic.encode(errors="replace")
        and header.begin_timestamp <= peek.store_timestamp_ms <= header.end_timestamp
        and header.key in (key.decode(errors="replace") for key in keys_of(peek.properties))
    )
