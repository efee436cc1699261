"""`mqadmin queryMsgById`, `queryMsgByKey`, `queryMsgTraceById` and others: find messages.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections.abc import Sequence
from contextlib import suppress

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import (
    BROKER_NAME,
    MESSAGE_ID,
    ROUTE_CLUSTER,
    TOPIC,
    local_time,
    timestamp,
)
from ledgermq.admin.output import Cell, Columns
from ledgermq.base.errors import PeerError
from ledgermq.base.net.addresses import join_address
from ledgermq.base.tasks import gather
from ledgermq.client.admin.connections import connected_consumers
from ledgermq.client.admin.groups import groups_of, progress
from ledgermq.client.admin.key_queries import KeyResult, by_unique_id, query_key
from ledgermq.client.admin.messages import by_offset_id, consume_directly, record_at
from ledgermq.client.admin.session import Session, readable_address
from ledgermq.client.admin.session_reads import ReadRange, read_messages, readable_queues
from ledgermq.client.admin.session_sends import SendSpec, send
from ledgermq.client.admin.traces import Report, read_reports
from ledgermq.client.errors import AdminError, response_code
from ledgermq.remoting.message import MessageExt, decode_records, parse_offset_msg_id
from ledgermq.remoting.names import TOOLS_GROUP, TRACE_TOPIC
from ledgermq.remoting.response_codes import ResponseCode

from .message_read import body_text, messages_table

_MAX_PORT = 65_535
_TRACE_KINDS = {"Pub": "#ProducerGroup", "Sub": "#ConsumerGroup"}
_FOUND = Columns(
    "%-50s %4s %40s", {"#Message ID": "msgId", "#QID": "queueId", "#Offset": "queueOffset"}
)
_BEGIN = click.option("-b", "--beginTimestamp", "begin", help="Stored from here, as ms.")
_END = click.option("-e", "--endTimestamp", "end", help="Stored before, as ms.")
_CONSUMER = click.option(
    "-g", "--consumerGroup", "group", help="With -d: let a consumer process it."
)
_BODY_FORMAT = click.option(
    "-f", "--bodyFormat", "charset", default="UTF-8", help="Charset of the body, such as GBK."
)
_CLIENT = click.option("-d", "--clientId", "client_id", help="The consumer for -g.")


# --- one message ----------------------------------------------------------------------------------


@subcommand(
    "queryMsgById",
    help_text="Show the message with the id that its producer got, or with an offset message id.",
    examples="""
        mqadmin queryMsgById -n 127.0.0.1:9876 -i 7F000001000078BF0000000000000120
        mqadmin queryMsgById -n 127.0.0.1:9876 -i ID -g stock -d CLIENT   let a consumer process it
        mqadmin queryMsgById -n 127.0.0.1:9876 -i ID -s true              send it again
    """,
    modifies=True,
)
@click.option("-i", "--msgId", "msg_ids", required=True, help="Message ids, joined by ','.")
@click.option("-t", "--topic", help="Look for a producer's id only in this topic.")
@click.option("-u", "--unitName", expose_value=False, help="Of no effect.")
@ROUTE_CLUSTER
@_BODY_FORMAT
@_CONSUMER
@_CLIENT
@click.option("-s", "--sendMessage", "resend", type=bool, default=False, help="true: send again.")
async def query_msg_by_id(
    common: CommonOptions,
    msg_ids: str,
    topic: str | None,
    group: str | None,
    client_id: str | None,
    resend: bool,
    charset: str,
) -> None:
    """Find each message, and show it, send it again, or give it to a consumer."""
    found = []
    async with common.session() as session:
        for msg_id in filter(None, map(str.strip, msg_ids.split(","))):
            message = await _view(session, msg_id, topic)
            if group and client_id:
                await _consume_directly(session, common, group, client_id, message)
                continue
            if resend:
                body, properties = message.body, message.properties
                kept = {k: v for k, v in properties.items() if k in {"KEYS", "TAGS", "WAIT"}}
                sent = await send(session, SendSpec(message.topic, body, kept, None, None))
                output.print_line(f"{sent.status} originalMsgId={msg_id} msgId={sent.msg_id}")
                continue
            found.append(message)
        if found:
            await _show_messages(session, common, found, charset)


async def _with_unique_id(session: Session, msg_id: str, topic: str | None) -> list[MessageExt]:
    """Return at least one message with a producer's id, from one topic or from all."""
    result = await by_unique_id(session, topic and topic.strip(), msg_id)
    if not result.messages:
        _report_gaps(result)
        if topic:
            raise _not_found(topic, msg_id)
        raise AdminError(f"no message {msg_id} in any topic", "It may be deleted by now")
    return result.messages


async def _view(session: Session, msg_id: str, topic: str | None) -> MessageExt:
    known = None
    with suppress(PeerError):
        known = parse_offset_msg_id(msg_id)
    # A producer's id may be as long, but has a process id where this one has a port.
    if known is None or not 0 <= known.port <= _MAX_PORT:
        return (await _with_unique_id(session, msg_id, topic))[0]
    problem = AdminError(
        f"no registered broker group has the message {msg_id}",
        "It may be deleted by now, or its broker group may be down: mqadmin clusterList",
    )
    try:
        if found := await by_offset_id(session, msg_id):
            return found[0]
    except AdminError as e:
        problem = e
    # The broker may run without being registered at this name server.
    try:
        record = await record_at(session, join_address(known.ip, known.port), known.offset)
    except AdminError as e:
        if response_code(e) is None:
            raise AdminError(f"{problem.problem}; {e.problem}", problem.next_step) from e
        raise
    return decode_records(record)[0]


async def _consume_directly(
    session: Session, common: CommonOptions, group: str, client_id: str, message: MessageExt
) -> None:
    """Let one consumer process the message, and show its answer."""
    brokers = await session.broker_group(message.broker_name) if message.broker_name else None
    address = (readable_address(brokers) if brokers else None) or message.store_host
    msg_id = message.offset_msg_id
    result = await consume_directly(session, address, group.strip(), client_id.strip(), msg_id)
    if common.as_json:
        output.show_json(msgspec.json.decode(result.encode()))
    else:
        output.print_line(f"ConsumeMessageDirectlyResult [{output.one_line(result)}]")


@subcommand(
    "queryMsgByUniqueKey",
    help_text="Show the message with the id that its producer got.",
    examples="""
        mqadmin queryMsgByUniqueKey -n 127.0.0.1:9876 -t Orders -i 7F0000010C5A1B8C0E6F4A2B3C4D0000
    """,
)
@MESSAGE_ID
@TOPIC
@ROUTE_CLUSTER
@_CONSUMER
@_CLIENT
@click.option("-a", "--showAll", "show_all", is_flag=True, help="All with this id, up to 32.")
async def query_msg_by_unique_key(
    common: CommonOptions,
    msg_id: str,
    topic: str,
    group: str | None,
    client_id: str | None,
    show_all: bool,
) -> None:
    """Ask the brokers of the topic for the id."""
    async with common.session() as session:
        found = await _with_unique_id(session, msg_id.strip(), topic)
        if group and client_id:
            await _consume_directly(session, common, group, client_id, found[0])
            return
        await _show_messages(session, common, found if show_all else found[:1])


@subcommand(
    "queryMsgByOffset",
    help_text="Show the message at an offset of a queue.",
    examples="mqadmin queryMsgByOffset -n 127.0.0.1:9876 -t Orders -b RaftNode00 -i 0 -o 100",
)
@TOPIC
@BROKER_NAME
@click.option(
    "-i", "--queueId", "queue_id", type=click.IntRange(0), required=True, help="Queue id."
)
@click.option("-o", "--offset", type=click.IntRange(0), required=True, help="Queue offset.")
@_BODY_FORMAT
async def query_msg_by_offset(
    common: CommonOptions, topic: str, broker_name: str, queue_id: int, offset: int, charset: str
) -> None:
    """Pull one message."""
    topic = topic.strip()
    async with common.session() as session:
        route = await session.route(topic)
        [queue] = readable_queues(route, topic, broker_name.strip(), queue_id)
        read_range = ReadRange(TOOLS_GROUP, offset, None, None)
        found = [message async for message in read_messages(session, queue, read_range, 1)]
        if not found or found[0].queue_offset != offset:
            raise _not_found(topic, f"offset {offset} of {broker_name} queue {queue_id}")
        await _show_messages(session, common, found, charset)


def _not_found(topic: str, what: str) -> AdminError:
    return AdminError(
        f"no message {what} in the topic {topic}",
        f"It may be deleted by now; see the offsets: mqadmin topicStatus -t {topic}",
    )


async def _show_messages(
    session: Session, common: CommonOptions, messages: Sequence[MessageExt], charset: str = "UTF-8"
) -> None:
    if common.as_json:
        output.show(messages_table(messages), as_json=True)
        return
    for m in messages:
        properties = ", ".join(f"{name}={value}" for name, value in m.properties.items())
        for title, value in {
            "OffsetID": m.offset_msg_id,
            "Topic": m.topic,
            "Tags": f"[{m.tag}]",
            "Keys": f"[{' '.join(m.keys)}]",
            "Queue ID": m.queue_id,
            "Queue Offset": m.queue_offset,
            "CommitLog Offset": m.physical_offset,
            "Reconsume Times": m.reconsume_times,
            "Born Timestamp": local_time(m.born_timestamp_ms, with_ms=True),
            "Store Timestamp": local_time(m.store_timestamp_ms, with_ms=True),
            "Born Host": m.born_host,
            "Store Host": m.store_host,
            "System Flag": m.sys_flag,
            "Properties": f"{{{properties}}}",
            "Message Body": body_text(m, charset),
        }.items():
            output.print_line(f"{title + ':':<20} {value}")
        output.print_line("")
        tracks = await _tracks(session, m)
        for group, state in tracks:
            output.print_line(f"MessageTrack [consumerGroup={group}, trackType={state}]")
        if not tracks:
            output.print_line("WARN: No Consumer")


async def _tracks(session: Session, message: MessageExt) -> list[tuple[str, str]]:
    try:
        return await _all_tracks(session, message)
    except AdminError as e:
        if response_code(e) != ResponseCode.NO_PERMISSION:
            raise
        output.warn(f"the consumer groups are not shown: {e.problem}")
        return []


async def _all_tracks(session: Session, message: MessageExt) -> list[tuple[str, str]]:
    """Return what each consumer group of the topic has done with the message."""
    names = await groups_of(session, message.topic)
    states = await gather(*(_track(session, message, group) for group in names))
    return list(zip(names, states, strict=True))


async def _track(session: Session, message: MessageExt, group: str) -> str:
    if not (known := await connected_consumers(session, group)):
        return "NOT_ONLINE"
    if known.consume_type == "CONSUME_ACTIVELY":
        return "PULL"
    for queue, offsets in (await progress(session, group, message.topic)).offset_table.items():
        if queue.queue_id == message.queue_id and queue.broker_name == message.broker_name:
            if offsets.consumer_offset <= message.queue_offset:
                return "NOT_CONSUME_YET"
            subscription = known.subscription_table.get(message.topic)
            tags = subscription.tags_set if subscription else ()
            is_wanted = not tags or "*" in tags or message.tag in tags
            return "CONSUMED" if is_wanted else "CONSUMED_BUT_FILTERED"
    return "NOT_CONSUME_YET"


# --- lists ----------------------------------------------------------------------------------------


@subcommand(
    "queryMsgByKey",
    help_text="List the messages with a key.",
    examples="mqadmin queryMsgByKey -n 127.0.0.1:9876 -t Orders -k order-1",
)
@TOPIC
@ROUTE_CLUSTER
@click.option("-k", "--msgKey", "key", required=True, help="One of the message's keys.")
@_BEGIN
@_END
@click.option(
    "-m",
    "--maxNum",
    "count",
    type=click.IntRange(1),
    default=64,
    show_default=True,
    help="Maximum number of messages.",
)
async def query_msg_by_key(
    common: CommonOptions, topic: str, key: str, count: int, begin: str | None, end: str | None
) -> None:
    """Ask the brokers of the topic."""
    async with common.session() as session:
        found = await query_key(
            session,
            topic.strip(),
            key.strip(),
            count,
            begin_ms=timestamp(begin),
            end_ms=timestamp(end),
        )
    rows = [(m.msg_id, m.queue_id, m.queue_offset) for m in found.messages]
    output.show(_FOUND.table(rows), as_json=common.as_json)
    _report_gaps(found)


def _report_gaps(result: KeyResult) -> None:
    """Warn of a limit, and fail if a broker group could not be searched."""
    if result.limited:
        output.warn(
            f"the result is incomplete: {', '.join(sorted(set(result.limited)))} may have older"
            " messages. Search before a time with --endTimestamp, or raise both --maxNum and the"
            " brokers' maxMsgsNumBatch"
        )
    result.check()


@subcommand(
    "queryMsgTraceById",
    help_text="Show who sent and who consumed a message; clients must have tracing enabled.",
    examples="""
        mqadmin queryMsgTraceById -n 127.0.0.1:9876 -i 7F0000010C5A1B8C0E6F4A2B3C4D0000
    """,
)
@MESSAGE_ID
@click.option(
    "-t",
    "--traceTopic",
    "topic",
    default=TRACE_TOPIC,
    show_default=True,
    help="Topic of the traces.",
)
@_BEGIN
@_END
@click.option(
    "-c",
    "--maxNum",
    "count",
    type=click.IntRange(1),
    default=64,
    show_default=True,
    help="Maximum number of messages.",
)
async def query_msg_trace_by_id(
    common: CommonOptions, msg_id: str, topic: str, count: int, begin: str | None, end: str | None
) -> None:
    """Find the clients' reports with the message's id in the trace topic."""
    msg_id = msg_id.strip()
    async with common.session() as session:
        found = await query_key(
            session, topic.strip(), msg_id, count, begin_ms=timestamp(begin), end_ms=timestamp(end)
        )
    rows = [_trace_row(report) for m in found.messages for report in read_reports(m, msg_id)]
    for kind, title in _TRACE_KINDS.items():
        columns = Columns(
            "%-10s %-20s %-20s %-20s %-10s %-10s",
            {
                "#Type": "type",
                title: "group",
                "#ClientHost": "clientHost",
                "#SendTime" if kind == "Pub" else "#ConsumerTime": "timestamp",
                "#CostTimes": "costMs",
                "#Status": "status",
            },
        )
        mine = [row for row in rows if row[0] == kind]
        if mine and not common.as_json:
            output.show(columns.table(mine), as_json=False)
            output.print_line("")
    if common.as_json:
        output.show(columns.table(rows), as_json=True)
    _report_gaps(found)


def _trace_row(report: Report) -> tuple[object, ...]:
    return (
        *("Pub" if report.sent else "Sub", report.group, report.host),
        Cell(local_time(report.at_ms), report.at_ms),
        Cell(f"{report.took_ms}ms", report.took_ms),
        "success" if report.succeeded else "failed",
    )
