"""`mqadmin consumeMessage`: print messages of a topic; no group's offsets are changed.

Flags and texts: ConsumeMessageCommand of RocketMQ 4.9.
"""

from collections.abc import Sequence

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import timestamp
from ledgermq.admin.output import Table
from ledgermq.client.admin.session_reads import ReadRange, read_messages, readable_queues
from ledgermq.client.errors import AdminError
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import TOOLS_GROUP


@subcommand(
    "consumeMessage",
    help_text="Print messages of a topic, queue after queue. No group's offsets are changed.",
    examples="""
        mqadmin consumeMessage -n 127.0.0.1:9876 -t TopicTest
        mqadmin consumeMessage -n 127.0.0.1:9876 -t TopicTest -c 10
        mqadmin consumeMessage -n 127.0.0.1:9876 -t TopicTest -b RaftNode00 -i 0 -o 100
        mqadmin consumeMessage -n 127.0.0.1:9876 -t TopicTest -s 2025-11-21#09:30:00:000
    """,
)
@click.option("-t", "--topic", required=True, help="Topic name.")
@click.option("-b", "--brokerName", "broker_name", help="Only this broker name.")
@click.option(
    "-i", "--queueId", "queue_id", type=click.IntRange(0), help="Only this queue; with -b."
)
@click.option("-o", "--offset", type=click.IntRange(0), help="From this queue offset; with -i.")
@click.option(
    "-g",
    "--consumerGroup",
    "group",
    default=TOOLS_GROUP,
    show_default=True,
    help="Consumer group to read as.",
)
@click.option(
    "-s", "--beginTimestamp", "begin", help="Stored from here: ms, or yyyy-MM-dd#HH:mm:ss:SSS."
)
@click.option("-d", "-e", "--endTimestamp", "end", help="Stored before; as -s.")
@click.option(
    "-c",
    "--MessageNumber",
    "count",
    type=click.IntRange(1),
    default=128,
    show_default=True,
    help="Maximum number of messages.",
)
async def consume_message(
    common: CommonOptions,
    topic: str,
    broker_name: str | None,
    queue_id: int | None,
    offset: int | None,
    group: str,
    begin: str | None,
    end: str | None,
    count: int,
) -> None:
    """Get the route, then per queue the bounds (30 and 31, or 29) and the messages."""
    if queue_id is not None and not broker_name:
        raise AdminError("-i needs -b", "Add -b <broker name>: queue ids are per broker.")
    if offset is not None and queue_id is None:
        raise AdminError("-o needs -b and -i", "Add -b <broker name> -i <queue id>.")
    topic = topic.strip()
    read_range = ReadRange(group, offset, timestamp(begin), timestamp(end))
    found: list[MessageExt] = []
    async with common.session() as session:
        queues = readable_queues(await session.route(topic), topic, broker_name, queue_id)
        for queue in queues:
            async for message in read_messages(session, queue, read_range, count - len(found)):
                found.append(message)
                if message.unpack_error:
                    output.warn(
                        f"the body of {message.msg_id} is shown as stored: {message.unpack_error}"
                    )
                if not (common.as_json or output.on_terminal()):
                    output.print_line(message_line(message))
    if common.as_json or output.on_terminal():
        output.show(messages_table(found), as_json=common.as_json)
    if not found:
        output.warn(f"no message in {len(queues)} queues of {topic}")


def body_text(message: MessageExt, charset: str) -> str:
    """Decode a message's body.

    Raises:
        AdminError: there is no such charset.
    """
    try:
        return message.body.decode(charset, errors="replace")
    except LookupError as e:
        raise AdminError(f"there is no charset {charset}", "Use e.g. UTF-8 or GBK") from e


def message_line(message: MessageExt, text: str | None = None) -> str:
    """Return upstream's line for a message; scripts search it for MSGID and BODY.

    Without a `text` the line ends in the body.
    """
    properties = ", ".join(f"{name}={value}" for name, value in message.properties.items())
    return (
        f"MSGID: {message.msg_id} MessageExt [brokerName={message.broker_name},"
        f" queueId={message.queue_id}, storeSize={message.store_size},"
        f" queueOffset={message.queue_offset}, sysFlag={message.sys_flag},"
        f" bornTimestamp={message.born_timestamp_ms}, bornHost=/{message.born_host},"
        f" storeTimestamp={message.store_timestamp_ms}, storeHost=/{message.store_host},"
        f" msgId={message.offset_msg_id}, commitLogOffset={message.physical_offset},"
        f" reconsumeTimes={message.reconsume_times},"
        f" preparedTransactionOffset={message.prepared_transaction_offset},"
        f" toString()=Message{{topic='{message.topic}', flag={message.flag},"
        f" properties={{{properties}}}}}] BODY: {_text(message.body) if text is None else text}"
    )


def messages_table(messages: Sequence[MessageExt]) -> Table:
    """Return a table with all that JSON output has of each message."""
    columns = ("#Broker Name", "#QID", "#Offset", "#Tag", "#Keys", "#MsgId", "#Body")
    table = Table("%s", columns, right=frozenset(columns[1:3]))
    for message in messages:
        keys, body = " ".join(message.keys), _text(message.body)
        table.add(
            (
                message.broker_name,
                str(message.queue_id),
                str(message.queue_offset),
                message.tag,
                keys,
                message.msg_id,
                body,
            ),
            {
                "brokerName": message.broker_name,
                "queueId": message.queue_id,
                "queueOffset": message.queue_offset,
                "topic": message.topic,
                "tag": message.tag or None,
                "keys": message.keys,
                "msgId": message.msg_id,
                "offsetMsgId": message.offset_msg_id,
                "bornTimestamp": message.born_timestamp_ms,
                "storeTimestamp": message.store_timestamp_ms,
                "reconsumeTimes": message.reconsume_times,
                "properties": message.properties,
                "body": body,
                "unpackError": message.unpack_error or None,
            },
        )
    return table


def _text(body: bytes) -> str:
    return body.decode(errors="replace")
