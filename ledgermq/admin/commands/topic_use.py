"""`mqadmin topicClusterList`, `allocateMQ`, `statsAll`: how topics are spread and used.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections.abc import Iterable

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TOPIC
from ledgermq.admin.output import Columns
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather
from ledgermq.client.admin.brokers import message_counts
from ledgermq.client.admin.groups import groups_at, progress_at
from ledgermq.client.admin.session import Session, present_leaders
from ledgermq.remoting.bodies.stats import BrokerStatsData
from ledgermq.remoting.names import DLQ_PREFIX, PERM_READ, RETRY_PREFIX

_STATS = Columns(
    "%-64s  %-64s %12s %11s %11s %14s %14s",
    {
        "#Topic": "topic",
        "#Consumer Group": "consumerGroup",
        "#Accumulation": "accumulation",
        "#InTPS": "inTps",
        "#OutTPS": "outTps",
        "#InMsg24Hour": "inMessages24h",
        "#OutMsg24Hour": "outMessages24h",
    },
)


@subcommand(
    "topicClusterList",
    help_text="Show in which clusters a topic is.",
    examples="mqadmin topicClusterList -n 127.0.0.1:9876 -t TopicTest",
)
@TOPIC
async def topic_cluster_list(common: CommonOptions, topic: str) -> None:
    """Print the clusters of the route's brokers."""
    async with common.session() as session:
        route = await session.route(topic.strip())
    clusters = sorted({broker.cluster for broker in route.broker_datas})
    if common.as_json:
        output.show_json(clusters)
        return
    for cluster in clusters:
        output.print_line(cluster)


@subcommand(
    "allocateMQ",
    help_text="Show which queues each consumer of a group would get, by the default strategy.",
    examples="mqadmin allocateMQ -n 127.0.0.1:9876 -t TopicTest -i 10.0.0.1,10.0.0.2",
)
@TOPIC
@click.option("-i", "--ipList", "ips", required=True, help="Consumers, joined by ','.")
async def allocate_mq(common: CommonOptions, topic: str, ips: str) -> None:
    """Compute the shares from the route; prints JSON, as upstream."""
    from ledgermq.client.consumer.pull.rebalance import allocate  # noqa: PLC0415 (imports the client)
    from ledgermq.client.result import MessageQueue  # noqa: PLC0415

    topic = topic.strip()
    members = [ip.strip() for ip in ips.split(",") if ip.strip()]
    async with common.session() as session:
        route = await session.route(topic)
    queues = [
        MessageQueue(topic, data.broker_name, number)
        for data in route.queue_datas
        if data.perm & PERM_READ
        for number in range(data.read_queue_nums)
    ]
    shares = {
        ip: [
            {"brokerName": q.broker_name, "queueId": q.queue_id, "topic": q.topic}
            for q in allocate(queues, members, ip)
        ]
        for ip in members
    }
    output.show_json({"result": shares})


@subcommand(
    "statsAll",
    help_text="Show the rates and the backlog of every topic and consumer group.",
    examples="""
        mqadmin statsAll -n 127.0.0.1:9876
        mqadmin statsAll -n 127.0.0.1:9876 -a --watch 5   only topics in use, every 5 seconds
    """,
)
@click.option("-a", "--activeTopic", "only_active", is_flag=True, help="Only topics in use.")
@click.option("-t", "--topic", help="Only this topic.")
async def stats_all(common: CommonOptions, only_active: bool, topic: str | None) -> None:
    """Ask the leaders of each topic for its groups, counts and backlog."""
    async with common.session() as session:
        topics = [topic.strip()] if topic else await session.topics()
        shown = [name for name in topics if not name.startswith((RETRY_PREFIX, DLQ_PREFIX))]
        found = await gather(*(_usage(session, name) for name in shown))
    rows = [row for rows in found for row in rows if not only_active or _is_active(row)]
    output.show(_STATS.table(rows), as_json=common.as_json)


Row = tuple[str, str, int, float, float | None, int, object]


def _is_active(row: Row) -> bool:
    return row[5] > 0 or (isinstance(row[6], int) and row[6] > 0)


async def _usage(session: Session, topic: str) -> list[Row]:
    """Return the rows of a topic; none, with a warning, if its brokers do not answer."""
    try:
        leaders = present_leaders((await session.route(topic)).broker_datas).values()
        in_tps, received = await _counts(session, leaders, topic)
        groups = {group for a in leaders for group in await groups_at(session, a, topic)}
        if not groups:
            idle = output.Cell("NO_CONSUMER", None)
            return [(topic, "", 0, in_tps, None, received, idle)]
        rows: list[Row] = []
        for group in sorted(groups):
            out_tps, sent = await _counts(session, leaders, topic, group)
            stats = [await progress_at(session, addr, group, topic) for addr in leaders]
            backlog = sum(queue.lag for one in stats for queue in one.offset_table.values())
            rows.append((topic, group, backlog, in_tps, out_tps, received, sent))
    except LedgerMQError as e:
        output.warn(f"no figures of {topic}: {e}")
        return []
    return rows


async def _counts(
    session: Session, leaders: Iterable[str], topic: str, group: str | None = None
) -> tuple[float, int]:
    """Return messages per second and in the last 24 hours."""
    found = [d for addr in leaders if (d := await message_counts(session, addr, topic, group))]
    return sum((d.stats_minute.tps for d in found), 0.0), sum(map(_day_sum, found))


def _day_sum(data: BrokerStatsData) -> int:
    return data.stats_day.sum or data.stats_hour.sum or data.stats_minute.sum
