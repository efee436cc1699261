"""`mqadmin brokerStatus`, `getBrokerConfig`, `updateBrokerConfig` and others: brokers.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import (
    BROKER,
    CLUSTER,
    TOPIC,
    chosen_brokers,
    chosen_leaders,
    local_time,
)
from ledgermq.admin.output import Cell, Columns
from ledgermq.base.config.properties import decode, parse
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import ConsumeQueueBody
from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.bodies.stats import BrokerConsumeStats
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.query import BrokerConsumeStatsRequest, QueryConsumeQueueRequest
from ledgermq.remoting.names import LEADER_ID

_CONSUME_STATS = Columns(
    "%-64s  %-64s  %-32s  %-4s  %-20s  %-20s  %-20s  %s",
    {
        "#Topic": "topic",
        "#Group": "group",
        "#Broker Name": "brokerName",
        "#QID": "queueId",
        "#Broker Offset": "brokerOffset",
        "#Consumer Offset": "consumerOffset",
        "#Diff": "diff",
        "#LastTime": "lastTimestamp",
    },
)


def properties(body: bytes, source: str) -> dict[str, str]:
    """Read the lines `key=value` of a server's configuration."""
    return {item.key: item.value for item in parse(decode(body, source)[0], source)}


# --- reading --------------------------------------------------------------------------------------


@subcommand(
    "brokerStatus",
    help_text="Show all figures of a broker, or of every broker of a cluster.",
    examples="""
        mqadmin brokerStatus -n 127.0.0.1:9876 -b 127.0.0.1:30911
        mqadmin brokerStatus -n 127.0.0.1:9876 -c RaftCluster --json
    """,
)
@BROKER
@CLUSTER
async def broker_status(
    common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    """Ask each broker, followers too (28)."""
    async with common.session() as session:
        found = {}
        for addr in await chosen_brokers(session, broker_addr, cluster):
            answer = await session.call_broker(addr, RequestCode.GET_BROKER_RUNTIME_INFO)
            found[addr] = dict(sorted(KVTable.decode(answer.body).table.items()))
    if common.as_json:
        output.show_json(found)
        return
    for addr, figures in found.items():
        begin = "" if cluster is None else f"{addr:<24} "
        for name, value in figures.items():
            output.print_line(f"{begin}{name:<32}: {value}")


@subcommand(
    "getBrokerConfig",
    help_text="Show the configuration of a broker, or of every broker of a cluster.",
    examples="mqadmin getBrokerConfig -n 127.0.0.1:9876 -b 127.0.0.1:30911",
)
@BROKER
@CLUSTER
async def get_broker_config(
    common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    """Ask each broker, followers too (26)."""
    sections = {}
    async with common.session() as session:
        for addr, leader in (await chosen_brokers(session, broker_addr, cluster)).items():
            answer = await session.call_broker(addr, RequestCode.GET_BROKER_CONFIG)
            title = addr
            if cluster is not None and not common.as_json:
                title = (
                    f"Master: {addr}"
                    if addr == leader
                    else f"My Master: {leader}=====Slave: {addr}"
                )
            sections[title] = properties(answer.body, addr)
    output.show_sections(sections, as_json=common.as_json)


@subcommand(
    "brokerConsumeStats",
    help_text="Show how far every consumer group is at one broker.",
    examples="""
        mqadmin brokerConsumeStats -n 127.0.0.1:9876 -b 127.0.0.1:30911
        mqadmin brokerConsumeStats -n 127.0.0.1:9876 -b 127.0.0.1:30911 -l 1000   only far behind
    """,
)
@click.option("-b", "--brokerAddr", "broker_addr", required=True, help="host:port of the leader.")
@click.option("-t", "--timeoutMillis", "timeout_ms", type=click.IntRange(1), default=50_000)
@click.option("-l", "--level", type=int, default=0, help="Only queues with this lag.")
@click.option("-o", "--order", type=bool, default=False, help="true: only ordered topics.")
async def broker_consume_stats(
    common: CommonOptions, broker_addr: str, timeout_ms: int, level: int, order: bool
) -> None:
    """Ask the broker (317)."""
    header = BrokerConsumeStatsRequest(is_order=order)
    async with common.session(timeout_ms) as session:
        code = RequestCode.GET_BROKER_CONSUME_STATS
        answer = await session.call_broker(broker_addr.strip(), code, header)
    stats = BrokerConsumeStats.decode(answer.body)
    rows = [
        (
            *(queue.topic, group, queue.broker_name, queue.queue_id),
            *(o.broker_offset, o.consumer_offset, o.lag),
            Cell(local_time(o.last_timestamp), o.last_timestamp),
        )
        for by_group in stats.consume_stats_list
        for group, topics in by_group.items()
        for one in topics
        for queue, o in sorted(one.offset_table.items(), key=lambda item: item[0])
        if o.last_timestamp > 0 and o.lag >= level
    ]
    output.show(_CONSUME_STATS.table(rows), as_json=common.as_json)
    if not common.as_json:
        output.print_line("", f"Diff Total: {stats.total_diff}")


@subcommand(
    "queryCq",
    help_text="Show entries of a consume queue.",
    examples="mqadmin queryCq -n 127.0.0.1:9876 -t TopicTest -q 0 -i 0 -c 3",
)
@TOPIC
@click.option("-q", "--queue", "queue_id", type=click.IntRange(0), required=True, help="Queue id.")
@click.option("-i", "--index", type=click.IntRange(0), required=True, help="First queue offset.")
@click.option("-c", "--count", type=click.IntRange(1), default=10, show_default=True)
@click.option("-b", "--broker", "broker_addr", help="host:port; without it, the topic's first.")
@click.option("-g", "--consumer", "group", help="Show whether this group's filter matches.")
async def query_cq(
    common: CommonOptions,
    topic: str,
    queue_id: int,
    index: int,
    count: int,
    broker_addr: str | None,
    group: str | None,
) -> None:
    """Ask a leader (321)."""
    topic = topic.strip()
    header = QueryConsumeQueueRequest(
        topic=topic, queue_id=queue_id, index=index, count=count, consumer_group=group
    )
    async with common.session() as session:
        if broker_addr is None:
            route = await session.route(topic)
            broker_addr = next(
                (a for b in route.broker_datas if (a := b.broker_addrs.get(LEADER_ID))), None
            )
        if not broker_addr:
            raise AdminError(f"the topic {topic} has no leader", "Try again in a second")
        answer = await session.call_broker(
            broker_addr.strip(), RequestCode.QUERY_CONSUME_QUEUE, header
        )
    body = ConsumeQueueBody.decode(answer.body)
    if common.as_json:
        output.show_json(msgspec.json.decode(body.encode()))
        return
    rule = "=" * 38
    if body.subscription_data is not None:
        output.print_line("Subscription data: ")
        output.show_json(msgspec.json.decode(body.subscription_data.encode()))
        output.print_line(rule)
    output.print_line(
        "Queue data: ", f"max: {body.max_queue_index}, min: {body.min_queue_index}", rule
    )
    for number, unit in enumerate(body.queue_data, index):
        output.print_line(f"idx: {number}", f"ConsumeQueueData{{{output.one_line(unit)}}}", rule)


# --- changing -------------------------------------------------------------------------------------


@subcommand(
    "updateBrokerConfig",
    help_text="Change a configuration key of a running broker, and in its file.",
    examples="""
        mqadmin updateBrokerConfig -n 127.0.0.1:9876 -c RaftCluster -k fileReservedTime -v 48
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@click.option(
    "-a",
    "--updateAllBroker",
    "everywhere",
    type=bool,
    is_flag=False,
    flag_value=True,
    default=False,
    help="With -c: followers too. RocketMQ 5 has a value here, true or false.",
)
@click.option("-k", "--key", required=True, help="Configuration key.")
@click.option("-v", "--value", required=True, help="Its new value.")
async def update_broker_config(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    everywhere: bool,
    key: str,
    value: str,
) -> None:
    """Send the key to each broker (25)."""
    body = f"{key.strip()}={value.strip()}\n".encode()
    async with common.session() as session:
        choose = chosen_brokers if everywhere else chosen_leaders
        brokers = list(await choose(session, broker_addr, cluster))
        for addr in brokers:
            reply = await session.call_broker(addr, RequestCode.UPDATE_BROKER_CONFIG, body=body)
            if reply.remark:
                output.warn(f"{addr}: {reply.remark}")
            if not common.as_json:
                output.print_line(f"update broker config success, {addr}")
    if common.as_json:
        output.show_json({"key": key.strip(), "value": value.strip(), "brokers": brokers})


async def _clean(
    common: CommonOptions, code: RequestCode, broker_addr: str | None, cluster: str | None
) -> None:
    """Send a request without arguments to the chosen leaders, or to all."""
    async with common.session() as session:
        if broker_addr is None and cluster is None:
            info = await session.cluster_info()
            groups = info.broker_addr_table.values()
            brokers = [a for b in groups if (a := b.broker_addrs.get(LEADER_ID))]
        else:
            brokers = await chosen_leaders(session, broker_addr, cluster)
        for addr in brokers:
            await session.call_broker(addr, code)
    if common.as_json:
        output.show_json({"brokers": brokers})
    else:
        output.print_line("success")


@subcommand(
    "cleanUnusedTopic",
    help_text="Delete the queues of topics that no longer exist.",
    examples="mqadmin cleanUnusedTopic -n 127.0.0.1:9876 -c RaftCluster",
    modifies=True,
)
@BROKER
@CLUSTER
async def clean_unused_topic(
    common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    """Ask the leaders (316)."""
    await _clean(common, RequestCode.CLEAN_UNUSED_TOPIC, broker_addr, cluster)


@subcommand(
    "cleanExpiredCQ",
    help_text="Delete the parts of consume queues whose messages are deleted.",
    examples="mqadmin cleanExpiredCQ -n 127.0.0.1:9876 -c RaftCluster",
    modifies=True,
)
@BROKER
@CLUSTER
async def clean_expired_cq(
    common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    """Ask the leaders (306)."""
    await _clean(common, RequestCode.CLEAN_EXPIRED_CONSUMEQUEUE, broker_addr, cluster)


@subcommand(
    "deleteExpiredCommitLog",
    help_text="Delete messages older than fileReservedTime now, at any hour.",
    examples="mqadmin deleteExpiredCommitLog -n 127.0.0.1:9876 -c RaftCluster",
    modifies=True,
    question="Delete expired messages now?",
)
@BROKER
@CLUSTER
async def delete_expired_commit_log(
    common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    """Ask the leaders (329)."""
    await _clean(common, RequestCode.DELETE_EXPIRED_COMMITLOG, broker_addr, cluster)
