"""`mqadmin consumerProgress`, `consumerStatus`: how far consumers are, and what they do.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections.abc import Iterator, Mapping

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import CONSUMER_GROUP, ROUTE_CLUSTER, local_time
from ledgermq.admin.output import Cell, Columns
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.admin.connections import connected_consumers, consumers_of, running_info
from ledgermq.client.admin.groups import groups_in_use, progress
from ledgermq.client.admin.holders import Holders, holders, kind_of
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.bodies.health import EVERY_GROUP
from ledgermq.remoting.bodies.stats import ConsumeStats, MessageQueue
from ledgermq.remoting.client_versions import version_text

_QUEUE = {"#Topic": "topic", "#Broker Name": "brokerName", "#QID": "queueId"}
_OFFSETS = {"#Broker Offset": "brokerOffset", "#Consumer Offset": "consumerOffset"}
_END = {"#Diff": "diff", "#LastTime": "lastTimestamp"}
_PROGRESS = Columns("%-64s  %-32s  %-4s  %-20s  %-20s  %-20s  %s", {**_QUEUE, **_OFFSETS, **_END})
_PROGRESS_WITH_CLIENT = Columns(
    "%-64s  %-32s  %-4s  %-20s  %-20s  %-20s %-20s  %s",
    {**_QUEUE, **_OFFSETS, "#Client IP": "clientIp", **_END},
)
_GROUPS = Columns(
    "%-64s  %-6s  %-24s %-5s  %-14s  %-7s  %s",
    {
        "#Group": "group",
        "#Count": "count",
        "#Version": "version",
        "#Type": "type",
        "#Model": "model",
        "#TPS": "tps",
        "#Diff Total": "diffTotal",
    },
)
_HOLDERS = Columns(
    "%-12s  %-32s  %-40s  %12s  %14s  %16s  %s",
    {
        "#Holder": "holder",
        "#Group": "group",
        "#Topic": "topic",
        "#Messages": "messages",
        "#Held Bytes": "heldBytes",
        "#Bytes To Refusal": "bytesToRefusal",
        "#Release": "release",
    },
)
# A leader measures for 2 s in each request.
_HOLDER_ATTEMPTS = 30
_CLIENTS = Columns(
    "%-10s %-40s %-20s %s",
    {
        "#Index": "index",
        "#ClientId": "clientId",
        "#Version": "version",
        "#ConsumerRunningInfoFile": "file",
    },
)
_RATES = Columns(
    "%-64s  %14s %14s %14s %14s %18s %25s",
    {
        "#Topic": "topic",
        "#Pull RT": "pullRt",
        "#Pull TPS": "pullTps",
        "#Consume RT": "consumeRt",
        "#ConsumeOK TPS": "consumeOkTps",
        "#ConsumeFailed TPS": "consumeFailedTps",
        "#ConsumeFailedMsgsInHour": "consumeFailedMessagesInHour",
    },
)


# --- consumerProgress -----------------------------------------------------------------------------


@subcommand(
    "consumerProgress",
    help_text="Show how many messages a consumer group has not finished, or list all groups.",
    examples="""
        mqadmin consumerProgress -n 127.0.0.1:9876
        mqadmin consumerProgress -n 127.0.0.1:9876 -g stock
        mqadmin consumerProgress -n 127.0.0.1:9876 -g stock -s true --watch 2   with clients
        mqadmin consumerProgress -n 127.0.0.1:9876 --holders   who holds the disk
    """,
)
@click.option("-g", "--groupName", "group", help="Consumer group; without it, all groups.")
@click.option("-t", "--topicName", "topic", help="Only this topic; with -g or --holders.")
@ROUTE_CLUSTER
@click.option(
    "-s", "--showClientIP", "with_client", type=bool, default=False, help="true: who has a queue."
)
@click.option(
    "--holders",
    "lists_holders",
    is_flag=True,
    help="List the consumer groups, dead letters and unread topics by their held bytes.",
)
async def consumer_progress(
    common: CommonOptions,
    group: str | None,
    topic: str | None,
    with_client: bool,
    lists_holders: bool,
) -> None:
    """Ask the leaders for the group's offsets and, with -s, its consumers."""
    async with common.session() as session:
        if lists_holders:
            chosen = (group or EVERY_GROUP).strip(), topic and topic.strip()
            found = await holders(session, *chosen, attempts=_HOLDER_ATTEMPTS)
            _show_holders(found, as_json=common.as_json)
            return
        if group is None:
            rows = [await _group_row(session, name) for name in await groups_in_use(session)]
            output.show(_GROUPS.table(rows), as_json=common.as_json)
            return
        stats = await progress(session, group.strip(), topic)
        if not stats.offset_table:  # a new group; an error if it has no consumer either
            for name in (await consumers_of(session, group.strip())).subscription_table:
                stats.offset_table |= (await progress(session, group.strip(), name)).offset_table
        clients = await _clients_by_queue(session, group.strip()) if with_client else {}
    queues = sorted(stats.offset_table, key=lambda q: (q.topic, q.broker_name, q.queue_id))
    rows = []
    for queue in queues:
        offsets = stats.offset_table[queue]
        last_ms = offsets.last_timestamp
        rows.append(
            (
                *(queue.topic, queue.broker_name, queue.queue_id),
                *(offsets.broker_offset, offsets.consumer_offset),
                *([clients.get(queue, Cell("N/A", None))] if with_client else []),
                offsets.lag,
                Cell(local_time(last_ms), last_ms) if last_ms else Cell("N/A", None),
            )
        )
    table = (_PROGRESS_WITH_CLIENT if with_client else _PROGRESS).table(rows)
    output.show(table, as_json=common.as_json)
    if not common.as_json:
        output.print_line("", f"Consume TPS: {stats.consume_tps:.2f}")
        output.print_line(f"Diff Total: {_behind(stats)}")


def _show_holders(found: Holders, *, as_json: bool) -> None:
    rows = [
        (
            kind_of(row).value,
            row.group or Cell("-", None),
            *(row.topic, row.messages, row.size),
            {-1: Cell("-", None), 0: Cell("refused", 0)}.get(row.headroom, row.headroom),
            f"mqadmin {row.command}",
        )
        for row in found.rows
    ]
    if rows or not found.gaps:
        output.show(_HOLDERS.table(rows), as_json=as_json)
    if found.omitted:
        output.warn(f"holders that are smaller, or that this user may not see: {found.omitted}")
    if found.gaps:
        raise AdminError(
            f"the list of holders is not complete: {found.problem}",
            "Start or upgrade these brokers, or try again. mqadmin doctor names large holders",
        )


def _behind(stats: ConsumeStats) -> int:
    return sum(o.lag for o in stats.offset_table.values())


async def _group_row(session: Session, group: str) -> tuple[object, ...]:
    stats = await progress(session, group)
    tps, behind = int(stats.consume_tps), _behind(stats)
    if not (known := await connected_consumers(session, group)):
        return group, 0, "OFFLINE", "", "", tps, behind
    clients, is_pull = known.connection_set, known.consume_type == "CONSUME_ACTIVELY"
    oldest = version_text(min(client.version for client in clients))
    model = "" if is_pull else known.message_model
    return group, len(clients), oldest, "PULL" if is_pull else "PUSH", model, tps, behind


async def _clients_by_queue(session: Session, group: str) -> dict[MessageQueue, str]:
    """Return the host of each queue's consumer, without consumers that do not answer."""
    known = await connected_consumers(session, group)
    found: dict[MessageQueue, str] = {}
    for client in known.connection_set if known else ():
        try:
            info = await running_info(session, group, client.client_id)
        except LedgerMQError as e:
            output.warn(f"no queues of {client.client_id}: {e}")
        else:
            found |= dict.fromkeys(info.mq_table, client.client_id.partition("@")[0])
    return found


# --- consumerStatus -------------------------------------------------------------------------------


@subcommand(
    "consumerStatus",
    help_text="Show what the consumers of a group report of themselves.",
    examples="""
        mqadmin consumerStatus -n 127.0.0.1:9876 -g stock
        mqadmin consumerStatus -n 127.0.0.1:9876 -g stock -i 10.0.0.7@4711 -s   with its threads
    """,
)
@CONSUMER_GROUP
@click.option("-i", "--clientId", "client_id", help="Everything about this consumer.")
@click.option("-b", "--brokerAddr", "broker_addr", help="Ask only this broker, host:port.")
@click.option("-s", "--jstack", is_flag=True, help="With the stacks of its threads.")
async def consumer_status(
    common: CommonOptions, group: str, client_id: str | None, broker_addr: str | None, jstack: bool
) -> None:
    """Ask the consumers through a broker."""
    group = group.strip()
    async with common.session() as session:
        if client_id is not None:
            info = await running_info(session, group, client_id.strip(), jstack=jstack)
            if common.as_json:
                output.show_json(msgspec.json.decode(info.encode()))
            else:
                _show_info(info)
            return
        clients = (await consumers_of(session, group, broker_addr)).connection_set
        infos: dict[str, ConsumerRunningInfo] = {}
        for client in clients:
            try:
                infos[client.client_id] = await running_info(
                    session, group, client.client_id, jstack=jstack
                )
            except LedgerMQError as e:
                output.warn(f"{client.client_id} does not answer: {e}")
    # Upstream writes a file for each consumer; -i prints the same.
    rows = [
        (i, c.client_id, version_text(c.version), Cell("-", None)) for i, c in enumerate(clients, 1)
    ]
    output.show(_CLIENTS.table(rows), as_json=common.as_json)
    if infos and not common.as_json:
        if _same_subscriptions(infos):
            output.print_line("", "", "Same subscription in the same group of consumer")
            output.print_line("", "", "Rebalance OK")
        else:
            output.print_line(
                "", "", "WARN: Different subscription in the same group of consumer!!!"
            )


def _same_subscriptions(infos: Mapping[str, ConsumerRunningInfo]) -> bool:
    return len({frozenset(_subscribed(info)) for info in infos.values()}) == 1


def _subscribed(info: ConsumerRunningInfo) -> Iterator[tuple[str, str]]:
    for subscription in info.subscription_set:
        yield subscription.topic, subscription.sub_string


def _show_info(info: ConsumerRunningInfo) -> None:
    output.print_line("#Consumer Properties#")
    for name, value in info.properties.items():
        output.print_line(f"{name:<40}: {value}")
    output.print_line("", "", "#Consumer Subscription#")
    for number, s in enumerate(info.subscription_set, 1):
        mode = f"ClassFilter: {str(s.class_filter_mode).lower():<8}"
        output.print_line(f"{number:03d} Topic: {s.topic:<40} {mode} SubExpression: {s.sub_string}")
    queues = sorted(info.mq_table, key=lambda q: (q.topic, q.broker_name, q.queue_id))
    for title, column in (
        ("#Consumer Offset#", "#Consumer Offset"),
        ("#Consumer MQ Detail#", "#ProcessQueueInfo"),
    ):
        output.print_line("", "", f"{title}")
        rows = []
        for q in queues:
            state = info.mq_table[q]
            detail: object = state.commit_offset
            if column == "#ProcessQueueInfo":
                detail = f"ProcessQueueInfo [{output.one_line(state)}]"
            rows.append((q.topic, q.broker_name, q.queue_id, detail))
        output.show(
            Columns("%-64s  %-32s  %-4s  %-20s", {**_QUEUE, column: ""}).table(rows), as_json=False
        )
    output.print_line("", "", "#Consumer RT&TPS#")
    rates = [
        (topic, s.pull_rt, s.pull_tps, s.consume_rt, s.consume_ok_tps, s.consume_failed_tps,
         s.consume_failed_msgs)
        for topic, s in info.status_table.items()
    ]  # fmt: skip
    output.show(_RATES.table(rates), as_json=False)
    if info.jstack is not None:
        output.print_line("", "", "#Consumer jstack#")
        for line in info.jstack.splitlines():
            output.print_line(line)
