"""`mqadmin topicList`, `topicRoute`, `topicStatus`: show topics.

Columns, formats and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections import defaultdict
from collections.abc import Mapping

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import ROUTE_CLUSTER, TOPIC, local_time
from ledgermq.admin.output import Table
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather
from ledgermq.client.admin.connections import consumers_at
from ledgermq.client.admin.groups import group_table, stored_offsets
from ledgermq.client.admin.session import Session, readable_address
from ledgermq.client.admin.topics import topic_offsets
from ledgermq.remoting.bodies.route import ClusterInfo, TopicRouteData
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset
from ledgermq.remoting.names import DLQ_PREFIX, RETRY_PREFIX

_HIDDEN_PREFIXES = (RETRY_PREFIX, DLQ_PREFIX)
_ROUTE_LINE_WIDTH = 158

# --- topicList ------------------------------------------------------------------------------------


@subcommand(
    "topicList",
    help_text="List every topic of the name server, internal ones included.",
    examples="""
        mqadmin topicList -n 127.0.0.1:9876
        mqadmin topicList -n 127.0.0.1:9876 -c    with clusters and consumer groups
    """,
)
@click.option(
    "-c", "--clusterModel", "cluster_model", is_flag=True, help="With cluster and groups."
)
async def topic_list(common: CommonOptions, cluster_model: bool) -> None:
    """List topics; with -c also their clusters and consumer groups."""
    async with common.session() as session:
        topics = await session.topics()
        if not cluster_model:
            table = Table("%s", ("#Topic",))
            for topic in topics:
                table.add((topic,), {"topic": topic})
            if common.as_json or output.on_terminal():
                output.show(table, as_json=common.as_json)
            else:
                # Upstream prints no title here.
                for topic in topics:
                    output.print_line(topic)
            return
        info = await session.cluster_info()
        clusters: dict[str, str] = {}
        for cluster in info.cluster_addr_table:
            for topic in await session.topics_of(cluster):
                clusters.setdefault(topic, cluster)
        groups = await _consumer_groups(session, info)
    table = Table("%-20s  %-48s  %-48s", ("#Cluster Name", "#Topic", "#Consumer Group"))
    for topic in topics:
        if topic.startswith(_HIDDEN_PREFIXES):
            continue
        cluster = clusters.get(topic, "")
        for group in sorted(groups[topic]) or [""]:
            table.add(
                (cluster, topic, group),
                {"cluster": cluster, "topic": topic, "consumerGroup": group or None},
            )
    output.show(table, as_json=common.as_json)


async def _consumer_groups(session: Session, info: ClusterInfo) -> Mapping[str, set[str]]:
    """Return the consumer groups of each topic; warn about brokers that do not answer."""
    groups: defaultdict[str, set[str]] = defaultdict(set)
    for addr in filter(None, map(readable_address, info.broker_addr_table.values())):
        try:
            for topic, group in await _topic_group_pairs(session, addr):
                groups[topic].add(group)
        except LedgerMQError as e:
            output.warn(f"the consumer groups of the broker {addr} are missing: {e}")
    return groups


async def _topic_group_pairs(session: Session, addr: str) -> set[tuple[str, str]]:
    """Return a broker's pairs of topic and consumer group.

    Most pairs follow from the committed offsets. For groups without any, for example broadcasting
    ones, the connected consumers are queried.
    """
    found = set(await stored_offsets(session, addr))
    others = (await group_table(session, addr)).keys() - {group for _, group in found}
    connected = await gather(*(consumers_at(session, addr, group) for group in others))
    for group, consumers in zip(others, connected, strict=True):
        found.update(
            (topic, group) for topic in (consumers.subscription_table if consumers else ())
        )
    return found


# --- topicRoute -----------------------------------------------------------------------------------


@subcommand(
    "topicRoute",
    help_text="Show which brokers have the queues of a topic. Prints JSON to a pipe, as upstream.",
    examples="""
        mqadmin topicRoute -n 127.0.0.1:9876 -t TopicTest
        mqadmin topicRoute -n 127.0.0.1:9876 -t TopicTest -l    one line per broker
    """,
)
@TOPIC
@click.option("-l", "--list", "as_list", is_flag=True, help="One line for each broker.")
async def topic_route(common: CommonOptions, topic: str, as_list: bool) -> None:
    """Print the route."""
    async with common.session() as session:
        route = await session.route(topic.strip())
    if common.as_json or not (as_list or output.on_terminal()):
        output.show_json(msgspec.json.decode(route.encode()))
        return
    table = _route_table(route)
    output.show(table, as_json=False)
    if not output.on_terminal():
        queues = route.queue_datas
        reads, writes = (
            sum(q.read_queue_nums for q in queues),
            sum(q.write_queue_nums for q in queues),
        )
        output.print_line("-" * _ROUTE_LINE_WIDTH)
        output.print_line(table.plain % ("Total:", len(queues), "", reads, writes, ""))


def _route_table(route: TopicRouteData) -> Table:
    table = Table(
        "%-45s %-32s %-50s %-10s %-11s %-5s",
        ("#ClusterName", "#BrokerName", "#BrokerAddrs", "#ReadQueue", "#WriteQueue", "#Perm"),
    )
    groups = {b.broker_name: b for b in route.broker_datas}
    for queue in sorted(route.queue_datas, key=lambda q: q.broker_name):
        group = groups.get(queue.broker_name)
        addrs = sorted(group.broker_addrs.items()) if group else []
        table.add(
            (
                group.cluster if group else "",
                queue.broker_name,
                "{" + ", ".join(f"{broker_id}={addr}" for broker_id, addr in addrs) + "}",
                str(queue.read_queue_nums),
                str(queue.write_queue_nums),
                str(queue.perm),
            ),
            {},
        )
    return table


# --- topicStatus ----------------------------------------------------------------------------------


@subcommand(
    "topicStatus",
    help_text="Show the first and next offset of every queue of a topic.",
    examples="""
        mqadmin topicStatus -n 127.0.0.1:9876 -t TopicTest
        mqadmin topicStatus -n 127.0.0.1:9876 -t TopicTest --json
    """,
)
@TOPIC
@ROUTE_CLUSTER
async def topic_status(common: CommonOptions, topic: str) -> None:
    """Get the route, then the offsets from each of its brokers."""
    topic = topic.strip()
    async with common.session() as session:
        offsets = await topic_offsets(
            session, topic, lambda e: output.warn(f"queues are missing: {e.problem}")
        )
    output.show(_status_table(offsets), as_json=common.as_json)


def _status_table(offsets: Mapping[MessageQueue, TopicOffset]) -> Table:
    columns = ("#Broker Name", "#QID", "#Min Offset", "#Max Offset", "#Last Updated")
    table = Table("%-32s  %-4s  %-20s  %-20s    %s", columns, right=frozenset(columns[1:4]))
    for queue in sorted(offsets, key=lambda q: (q.broker_name, q.queue_id)):
        offset = offsets[queue]
        table.add(
            (
                queue.broker_name,
                str(queue.queue_id),
                str(offset.min_offset),
                str(offset.max_offset),
                local_time(offset.last_update_timestamp, with_ms=True)
                if offset.last_update_timestamp > 0
                else "",
            ),
            {
                "brokerName": queue.broker_name,
                "queueId": queue.queue_id,
                "minOffset": offset.min_offset,
                "maxOffset": offset.max_offset,
                "lastUpdateTimestamp": offset.last_update_timestamp or None,
            },
        )
    return table
