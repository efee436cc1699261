"""`mqadmin sendMessage`: send one message.

Columns and texts: SendMessageCommand of RocketMQ 4.9.
"""

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.output import Table
from ledgermq.base.clock import wall_ms
from ledgermq.client.admin.session_sends import TOOLS_PRODUCER, SendSpec, Sent, send
from ledgermq.client.errors import AdminError
from ledgermq.remoting.message import PropertyName
from ledgermq.remoting.names import TRACE_TOPIC


@subcommand(
    "sendMessage",
    help_text="Send one message and show where it was stored.",
    examples="""
        mqadmin sendMessage -n 127.0.0.1:9876 -t TopicTest -p "hello"
        mqadmin sendMessage -n 127.0.0.1:9876 -t TopicTest -p "hello" -c TagA -k order-1
        mqadmin sendMessage -n 127.0.0.1:9876 -t TopicTest -p "hello" -b RaftNode00 -i 0
    """,
    modifies=True,
)
@click.option("-t", "--topic", required=True, help="Topic name.")
@click.option("-p", "--body", required=True, help="The message's text, as typed.")
@click.option("-k", "--key", default="", help="Keys, separated by spaces.")
@click.option("-c", "--tags", default="", help="Tag.")
@click.option("-b", "--broker", "broker_name", help="Only to this broker name.")
@click.option(
    "-i", "--qid", "queue_id", type=click.IntRange(0), help="Only to this queue; with -b."
)
@click.option(
    "-m",
    "--msgTraceEnable",
    "traced",
    type=bool,
    default=False,
    help="true: queryMsgTraceById will find it.",
)
async def send_message(
    common: CommonOptions,
    topic: str,
    body: str,
    key: str,
    tags: str,
    broker_name: str | None,
    queue_id: int | None,
    traced: bool,
) -> None:
    """Get the route, then send to a leader."""
    if queue_id is not None and not broker_name:
        raise AdminError("-i needs -b", "Add -b <broker name>: queue ids are per broker.")
    properties = {
        PropertyName.KEYS: key.strip(),
        PropertyName.WAIT: "true",
        PropertyName.TAGS: tags.strip(),
    }
    # The bytes as typed, also on a terminal with another encoding, such as GBK.
    text = body.encode(errors="surrogateescape")
    spec = SendSpec(topic.strip(), text, properties, broker_name, queue_id)
    async with common.session() as session:
        start_ms = wall_ms()
        sent = await send(session, spec)
        if traced:
            await send(session, _report_of(spec, sent, start_ms))
    table = Table("%-32s  %-4s  %-20s    %s", ("#Broker Name", "#QID", "#Send Result", "#MsgId"))
    table.add(
        (sent.target.broker_name, str(sent.reply.queue_id), sent.status, sent.msg_id),
        {
            "brokerName": sent.target.broker_name,
            "queueId": sent.reply.queue_id,
            "queueOffset": sent.reply.queue_offset,
            "sendStatus": sent.status,
            "msgId": sent.msg_id,
            "offsetMsgId": sent.reply.msg_id,
        },
    )
    output.show(table, as_json=common.as_json)


def _report_of(spec: SendSpec, sent: Sent, start_ms: int) -> SendSpec:
    """Return the report of a send as Java clients write it; see `queryMsgTraceById`."""
    keys, tags = spec.properties[PropertyName.KEYS], spec.properties[PropertyName.TAGS]
    fields = ["Pub", start_ms, "", TOOLS_PRODUCER, spec.topic, sent.msg_id, tags, keys]
    fields += [sent.target.addr, len(spec.body), wall_ms() - start_ms, 0, sent.reply.msg_id, "true"]
    body = "\x01".join(map(str, fields)) + "\x02"
    return SendSpec(TRACE_TOPIC, body.encode(), {PropertyName.KEYS: sent.msg_id}, None, None)
