"""`mqadmin brokerStatus`, `getBrokerConfig`, `updateBrokerConfig` and others: brokers.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from contextlib import suppress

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
    chosen_or_all,
    local_time,
)
from ledgermq.admin.output import Cell, Columns
from ledgermq.client.admin import brokers as operations
from ledgermq.client.admin.brokers import (
    CleanUp,
    broker_config,
    clean_up,
    runtime_stats,
    set_broker_key,
)
from ledgermq.client.admin.groups import progress_of_all
from ledgermq.client.admin.messages import queue_units
from ledgermq.client.admin.session import Session, present_leaders
from ledgermq.client.errors import AdminError
from ledgermq.remoting.headers.query import QueryConsumeQueueRequest

_LOSSES = {
    "fileReservedTime": "hours, as soon as the disk needs room",
    "unreadReservedDays": "days, like read ones",
}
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
    """Ask each broker, followers too."""
    async with common.session() as session:
        found = {}
        for addr in await chosen_brokers(session, broker_addr, cluster):
            found[addr] = dict(sorted((await runtime_stats(session, addr)).table.items()))
    if common.as_json:
        output.show_json(found)
        return
    for addr, table in found.items():
        begin = "" if cluster is None else f"{addr:<24} "
        for name, value in table.items():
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
    """Ask each broker, followers too."""
    sections = {}
    async with common.session() as session:
        for addr, leader in (await chosen_brokers(session, broker_addr, cluster)).items():
            title = addr
            if cluster is not None and not common.as_json:
                title = (
                    f"Master: {addr}"
                    if addr == leader
                    else f"My Master: {leader}=====Slave: {addr}"
                )
            sections[title] = await broker_config(session, addr)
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
@click.option(
    "-t",
    "--timeoutMillis",
    "timeout_ms",
    type=click.IntRange(1),
    default=50_000,
    help="Timeout of the request.",
)
@click.option("-l", "--level", type=int, default=0, help="Only queues with this lag.")
@click.option("-o", "--order", type=bool, default=False, help="true: only ordered topics.")
async def broker_consume_stats(
    common: CommonOptions, broker_addr: str, timeout_ms: int, level: int, order: bool
) -> None:
    """Ask the broker."""
    async with common.session(timeout_ms) as session:
        stats = await progress_of_all(session, broker_addr.strip(), only_ordered=order)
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
@click.option(
    "-c",
    "--count",
    type=click.IntRange(1),
    default=10,
    show_default=True,
    help="Number of entries.",
)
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
    """Ask a leader."""
    topic = topic.strip()
    header = QueryConsumeQueueRequest(
        topic=topic, queue_id=queue_id, index=index, count=count, consumer_group=group
    )
    async with common.session() as session:
        if broker_addr is None:
            leaders = present_leaders((await session.route(topic)).broker_datas)
            broker_addr = next(iter(leaders.values()), None)
        if not broker_addr:
            raise AdminError(f"the topic {topic} has no leader", "Try again in a second")
        body = await queue_units(session, broker_addr.strip(), header)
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
    """Send the key to each broker."""
    async with common.session() as session:
        choose = chosen_brokers if everywhere else chosen_leaders
        brokers = list(await choose(session, broker_addr, cluster))
        for addr in brokers:
            await _warn_of_losses(session, addr, key.strip(), value.strip())
            if warning := await set_broker_key(session, addr, key.strip(), value.strip()):
                output.warn(f"{addr}: {warning}")
            if not common.as_json:
                output.print_line(f"update broker config success, {addr}")
    if common.as_json:
        output.show_json({"key": key.strip(), "value": value.strip(), "brokers": brokers})


async def _warn_of_losses(session: Session, addr: str, key: str, value: str) -> None:
    """Warn if a broker will keep unread messages for a shorter time."""
    if key not in _LOSSES or not value.isdecimal():
        return
    before = ""
    with suppress(AdminError):  # a user may change keys that it may not read
        before = (await broker_config(session, addr)).get(key, "")
    if not before.isdecimal() or float(value) < float(before):
        output.warn(
            f"{addr}: this gives up unread messages that are older than {value} {_LOSSES[key]}"
        )


async def _clean(
    common: CommonOptions, what: CleanUp, broker_addr: str | None, cluster: str | None
) -> None:
    async with common.session() as session:
        brokers = await chosen_or_all(session, broker_addr, cluster)
        for addr in brokers:
            await clean_up(session, addr, what)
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
    """Ask the leaders."""
    await _clean(common, CleanUp.UNUSED_TOPICS, broker_addr, cluster)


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
    """Ask the leaders."""
    await _clean(common, CleanUp.EXPIRED_QUEUES, broker_addr, cluster)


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
    """Ask the leaders."""
    await _clean(common, CleanUp.EXPIRED_LOG, broker_addr, cluster)


@subcommand(
    "confirmLoss",
    help_text="End doctor's finding and the alert of a log that went back. No data changes.",
    examples="mqadmin confirmLoss -n 127.0.0.1:9876 -c RaftCluster",
    modifies=True,
)
@BROKER
@CLUSTER
async def confirm_loss(common: CommonOptions, broker_addr: str | None, cluster: str | None) -> None:
    """Ask the leaders."""
    async with common.session() as session:
        leaders = await chosen_leaders(session, broker_addr, cluster)
        for addr in leaders:
            await operations.confirm_loss(session, addr)
    if common.as_json:
        output.show_json({"brokers": leaders})
    else:
        output.print_line("success")
