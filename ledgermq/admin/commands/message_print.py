"""`mqadmin printMsg`, `printMsgByQueue`: print all messages of a topic or queue.

Flags and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections import Counter

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TOPIC, timestamp
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.session_reads import (
    Queue,
    ReadRange,
    bounds,
    read_messages,
    readable_queues,
)
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import TOOLS_GROUP

from .message_read import body_text, message_line, messages_table

_ALL = 1 << 62
_CHARSET = click.option("-c", "--charsetName", "charset", default="UTF-8", help="Such as GBK.")
_TAGS = click.option("-s", "--subExpression", "tags", default="*", help="Such as 'TagA || TagB'.")
_BEGIN = click.option(
    "-b", "--beginTimestamp", "begin", help="Stored from here: ms, or yyyy-MM-dd#HH:mm:ss:SSS."
)
_END = click.option("-e", "--endTimestamp", "end", help="Stored before; as -b.")


def _text(message: MessageExt, charset: str, *, with_body: bool) -> str:
    return body_text(message, charset) if with_body else "NOT PRINT BODY"


async def _read_all(session: Session, queue: Queue, read_range: ReadRange) -> list[MessageExt]:
    return [message async for message in read_messages(session, queue, read_range, _ALL)]


@subcommand(
    "printMsg",
    help_text="Print all messages of a topic, queue after queue.",
    examples="""
        mqadmin printMsg -n 127.0.0.1:9876 -t TopicTest
        mqadmin printMsg -n 127.0.0.1:9876 -t TopicTest -s 'TagA || TagB' -d false
    """,
)
@TOPIC
@_CHARSET
@_TAGS
@_BEGIN
@_END
@click.option("-d", "--printBody", "with_body", type=bool, default=True, help="true or false.")
@click.option("-l", "--lmqParentTopic", "parent", help="Of a light queue of a Java broker.")
async def print_msg(
    common: CommonOptions,
    topic: str,
    charset: str,
    tags: str,
    begin: str | None,
    end: str | None,
    with_body: bool,
    parent: str | None,
) -> None:
    """Pull the messages of every queue."""
    topic = topic.strip()
    read_range = ReadRange(TOOLS_GROUP, None, timestamp(begin), timestamp(end), tags)
    found: list[MessageExt] = []
    async with common.session() as session:
        # The name servers have no route for light queues.
        route = await session.route(parent.strip() if parent else topic)
        for queue in readable_queues(route, topic, None, None):
            if common.as_json:
                found += await _read_all(session, queue, read_range)
                continue
            first, last = await bounds(session, queue, read_range)
            output.print_line(
                f"minOffset={first}, maxOffset={last}, MessageQueue [topic={topic},"
                f" brokerName={queue.broker_name}, queueId={queue.queue_id}]"
            )
            async for message in read_messages(session, queue, read_range, _ALL):
                text = _text(message, charset, with_body=with_body)
                output.print_line(message_line(message, text))
            output.print_line("-" * 56)
    if common.as_json:
        output.show(messages_table(found), as_json=True)


@subcommand(
    "printMsgByQueue",
    help_text="Print the messages of one queue, or count them by tag.",
    examples="""
        mqadmin printMsgByQueue -n 127.0.0.1:9876 -t TopicTest -a RaftNode00 -i 0 -p true -d true
        mqadmin printMsgByQueue -n 127.0.0.1:9876 -t TopicTest -a RaftNode00 -i 0 -f true
    """,
)
@TOPIC
@click.option("-a", "--brokerName", "broker_name", required=True, help="Broker name.")
@click.option(
    "-i", "--queueId", "queue_id", type=click.IntRange(0), required=True, help="Queue id."
)
@_CHARSET
@_TAGS
@_BEGIN
@_END
@click.option("-p", "--print", "with_messages", type=bool, default=False, help="true: messages.")
@click.option("-d", "--printBody", "with_body", type=bool, default=False, help="true: bodies.")
@click.option("-f", "--calculate", "with_tags", type=bool, default=False, help="true: by tag.")
async def print_msg_by_queue(
    common: CommonOptions,
    topic: str,
    broker_name: str,
    queue_id: int,
    charset: str,
    tags: str,
    begin: str | None,
    end: str | None,
    with_messages: bool,
    with_body: bool,
    with_tags: bool,
) -> None:
    """Pull the messages of the queue."""
    topic = topic.strip()
    read_range = ReadRange(TOOLS_GROUP, None, timestamp(begin), timestamp(end), tags)
    async with common.session() as session:
        route = await session.route(topic)
        [queue] = readable_queues(route, topic, broker_name.strip(), queue_id)
        if common.as_json:
            messages = await _read_all(session, queue, read_range)
            output.show(messages_table(messages), as_json=True)
            return
        counts: Counter[str] = Counter()
        async for message in read_messages(session, queue, read_range, _ALL):
            if message.tag:
                counts[message.tag] += 1
            if with_messages:
                text = _text(message, charset, with_body=with_body)
                output.print_line(message_line(message, text))
    if with_tags:
        for tag, count in counts.most_common():
            output.print_line(f"Tag: {tag:<30} Count: {count}")
