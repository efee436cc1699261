"""`mqadmin updateTopic`, `deleteTopic`: create, change and delete topics.

Flags and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.base.tasks import gather
from ledgermq.client.admin import name_servers, previews
from ledgermq.client.admin.hidden_messages import reporting_queues
from ledgermq.client.admin.layouts import first_layout
from ledgermq.client.admin.name_servers import ORDER_NAMESPACE, put_value
from ledgermq.client.admin.reordering import would_reorder
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import delete_topic as delete_everywhere
from ledgermq.client.admin.topics import put_topic
from ledgermq.client.admin.updates import Update, as_map, queues_after, topic_updates, with_bits
from ledgermq.client.errors import AdminError, BrokerRefused
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.bodies.route import ClusterInfo
from ledgermq.remoting.names import HOLD_UNREAD

_UNIT, _UNIT_SUB = 1, 2
FORCE = click.option(
    "--force", is_flag=True, help="Remove read queues although they store messages, and hide those."
)


# --- updateTopic ----------------------------------------------------------------------------------


@subcommand(
    "updateTopic",
    help_text="Create a topic, or change it, on one broker group (-b) or a whole cluster (-c)."
    " An omitted option keeps its setting, and each change is printed to stderr."
    " Adding queues or broker groups changes which queue a key maps to: spreadTopic does that and"
    " keeps each key's order.",
    examples="""
        mqadmin updateTopic -n 127.0.0.1:9876 -c RaftCluster -t TopicTest
        mqadmin updateTopic -n 127.0.0.1:9876 -c RaftCluster -t Orders -r 16 -w 16 -p 6
        mqadmin updateTopic -n 127.0.0.1:9876 -b RaftNode00 -t TopicTest -r 8 -w 8
        mqadmin updateTopic -n 127.0.0.1:9876 -c RaftCluster -t Steps -a +message.type=FIFO
    """,
    modifies=True,
)
@click.option(
    "-b", "--brokerAddr", "broker_addr", help="A broker group's name, or host:port of its leader."
)
@click.option("-c", "--clusterName", "cluster", help="Every group of this cluster.")
@click.option("-t", "--topic", required=True, help="Topic name.")
@click.option(
    "-r",
    "--readQueueNums",
    "reads",
    type=click.IntRange(1),
    help="Queues that consumers read; at first 8. If omitted, it is raised to -w.",
)
@click.option(
    "-w",
    "--writeQueueNums",
    "writes",
    type=click.IntRange(1),
    help="Queues that producers use; at first 8. If omitted, it is lowered to -r.",
)
@click.option(
    "-p", "--perm", type=click.Choice(["2", "4", "6"]), help="2 write, 4 read, 6 both; at first 6."
)
@click.option("-o", "--order", type=bool, help="An ordered topic: true or false; at first false.")
@click.option("-u", "--unit", type=bool, help="A unit topic: true or false; at first false.")
@click.option("-s", "--hasUnitSub", "unit_sub", type=bool, help="true or false; at first false.")
@click.option("-a", "--attributes", help="Changes of attributes, as in RocketMQ 5: +a=b,+c=d,-e")
@FORCE
async def update_topic(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    topic: str,
    attributes: str | None,
    force: bool,
    **values: Any,
) -> None:
    """Send the topic to the leaders; for an ordered topic, update the name servers."""
    topic, text = topic.strip(), (attributes or "").strip()
    changes = list(filter(None, text.split(",")))
    async with common.session() as session:
        leaders = await _target_leaders(session, broker_addr, cluster)
        updates = await topic_updates(session, leaders.values(), topic)
        if as_map(changes).keys() == {f"+{HOLD_UNREAD}"} and set(values.values()) == {None}:
            # A refusal prints this command, which must not spread a topic to further broker groups.
            updates = {addr: u for addr, u in updates.items() if u.before} or updates
            leaders = {name: addr for name, addr in leaders.items() if addr in updates}
        for update in updates.values():
            _apply(update, **values)
        named = {name: updates[addr] for name, addr in leaders.items()}
        order_conf = await _order_conf(
            session, topic, named, is_given=bool(values["order"]), merge=cluster is None
        )
        queues = queues_after(updates)
        if any(update.before for update in updates.values()):
            await common.preview(previews.of_topic_change(session, topic, updates, as_map(changes)))
        await warn_of_reordering(session, topic, queues)
        layout = await first_layout(session, {name: queues[a] for name, a in leaders.items()})
        for addr, update in updates.items():
            sent = update.inherited(changes) + changes
            async with reporting_queues(session, {addr: update}, output.warn):
                await put_topic(session, addr, update.after, sent, layout, force=force)
            if not common.as_json:
                output.print_line(f"create topic to {addr} success.")
            output.show_changes(f"topic {topic}", addr, update.differences(changes))
        if order_conf:
            await put_value(session, ORDER_NAMESPACE, topic, order_conf)
            if not common.as_json:
                kind = "broker" if cluster is None else "cluster"
                output.print_line(f"set {kind} orderConf. isOrder=true, orderConf=[{order_conf}]")
    if common.as_json:
        output.show_json({"topic": topic, "brokers": list(leaders.values())})
    else:
        output.print_line(*dict.fromkeys(describe(u.after, text) for u in updates.values()))


async def warn_of_reordering(session: Session, topic: str, queues: Mapping[str, int]) -> None:
    """Warn if these numbers of writable queues, by leader's address, would reorder keys."""
    await would_reorder(session, topic, queues, output.warn)


def _apply(
    update: Update[TopicConfig],
    *,
    reads: int | None,
    writes: int | None,
    perm: str | None,
    order: bool | None,
    unit: bool | None,
    unit_sub: bool | None,
) -> None:
    update.set(
        read_queue_nums=reads,
        write_queue_nums=writes,
        perm=int(perm) if perm else None,
        topic_sys_flag=with_bits(update.after.topic_sys_flag, {_UNIT: unit, _UNIT_SUB: unit_sub}),
        order=order,
    )


async def _target_leaders(
    session: Session, broker_addr: str | None, cluster: str | None
) -> dict[str, str]:
    """Return broker name -> leader's address, for the given broker or the whole cluster.

    A broker address that the name server does not have, such as localhost, is also used as the
    broker's name.
    """
    if (broker_addr is None) == (cluster is None):
        raise AdminError(
            "updateTopic needs either a broker or a cluster",
            f"Add -c <cluster> or -b host:port; see: mqadmin clusterList -n {session.name_server}",
        )
    if broker_addr is not None:
        addr = broker_addr.strip()
        info = await session.cluster_info()
        if addr in info.broker_addr_table or ":" not in addr:
            return {addr: _leader_of(info, addr)}
        names = [n for n, g in info.broker_addr_table.items() if addr in g.broker_addrs.values()]
        return {names[0] if names else addr: addr}
    assert cluster is not None
    return await session.leaders(cluster)


def _leader_of(info: ClusterInfo, name: str) -> str:
    """Return the address of the leader, or the master, with this broker name."""
    group = info.broker_addr_table.get(name)
    if group is None:
        known = ", ".join(sorted(info.broker_addr_table)) or "none is registered"
        raise AdminError(
            f"the name server has no broker group {name}",
            f"Give host:port, or one of its broker groups: {known}",
        )
    if not group.leader:
        raise AdminError(
            f"the broker group {name} has no leader", "Find the cause with: mqadmin doctor"
        )
    return group.leader


async def _order_conf(
    session: Session,
    topic: str,
    updates: Mapping[str, Update[TopicConfig]],
    *,
    is_given: bool,
    merge: bool,
) -> str:
    """Return the queues of an ordered topic as in "a:8;b:8"; "" if the stored text remains.

    Without `-o true` (`is_given`), a stored text only follows changed numbers of write queues.
    """
    queues = {
        name: str(u.after.write_queue_nums)
        for name, u in updates.items()
        if u.after.order
        and (is_given or not u.before or u.before.write_queue_nums != u.after.write_queue_nums)
    }
    stored = await _stored_order_conf(session, topic) if queues and (merge or not is_given) else {}
    if not (is_given or stored):
        return ""
    if unnamed := [name for name in queues if ":" in name]:
        raise AdminError(
            f"an ordered topic needs the broker's name, but the name server has no broker"
            f" {unnamed[0]}; nothing was changed",
            f"Use the address shown by: mqadmin clusterList -n {session.name_server}",
        )
    return ";".join(f"{name}:{count}" for name, count in sorted((stored | queues).items()))


async def _stored_order_conf(session: Session, topic: str) -> dict[str, str]:
    value = await name_servers.order_conf(session, topic)
    pairs = (part.rpartition(":") for part in value.split(";") if ":" in part)
    return {name: count for name, _, count in pairs}


def describe(settings: TopicConfig, changes: str = "") -> str:
    """Return the topic's settings in upstream's form."""
    perm = ("R" if settings.perm & 4 else "-") + ("W" if settings.perm & 2 else "-") + "-"
    attributes = f", attributes={{{changes}}}" if changes else ""
    return (
        f"TopicConfig [topicName={settings.topic_name}, readQueueNums={settings.read_queue_nums},"
        f" writeQueueNums={settings.write_queue_nums}, perm={perm},"
        f" topicFilterType={settings.topic_filter_type}, topicSysFlag={settings.topic_sys_flag},"
        f" order={str(settings.order).lower()}{attributes}]"
    )


# --- deleteTopic ----------------------------------------------------------------------------------


@subcommand(
    "deleteTopic",
    help_text="Delete topics with their messages from a cluster and from the name servers.",
    examples="""
        mqadmin deleteTopic -n 127.0.0.1:9876 -c RaftCluster -t TopicTest
        mqadmin deleteTopic -n 127.0.0.1:9876 -c RaftCluster -t Typo1,Typo2
        mqadmin topicList | grep ^Typo | sed s/^/-t/ | xargs mqadmin deleteTopic -c RaftCluster
    """,
    modifies=True,
    question="Delete the topics {texts} of the cluster {cluster} with their messages?",
    previews=True,
)
@click.option("-c", "--clusterName", "cluster", required=True, help="Every group of this cluster.")
@click.option(
    "-t",
    "--topic",
    "texts",
    required=True,
    multiple=True,
    help="Topic name; several joined by ',', or each with its own -t.",
)
async def delete_topic(common: CommonOptions, cluster: str, texts: Sequence[str]) -> None:
    """Delete topics at the leaders, then at every name server."""
    cluster = cluster.strip()
    names = (name.strip() for text in texts for name in text.split(","))
    topics = list(dict.fromkeys(filter(None, names)))
    if not topics:
        raise AdminError("-t has no topic name", "List the topics: mqadmin topicList")
    async with common.session() as session:
        leaders = await session.leaders(cluster)
        with suppress(BrokerRefused):  # a name server may hide its topics
            for topic in sorted(set(topics).difference(await session.topics())):
                output.warn(f"the name server {session.name_server} has no topic {topic}")
        await common.preview(
            *(previews.of_topic_deletion(session, topic, leaders.values()) for topic in topics)
        )
        outcomes = await gather(
            *(_delete(session, common, leaders, cluster, topic) for topic in topics)
        )
    if common.as_json:
        pairs = zip(topics, outcomes, strict=True)
        output.show_json(
            [{"topic": t, "brokers": list(leaders.values())} for t, error in pairs if error is None]
        )
    errors = [error for error in outcomes if error is not None]
    for error in errors[:-1]:
        output.warn(error.problem)
    if errors:
        raise errors[-1]


async def _delete(
    session: Session, common: CommonOptions, leaders: Mapping[str, str], cluster: str, topic: str
) -> AdminError | None:
    """Delete one topic; return the error if it could not be deleted everywhere."""

    def show(where: str) -> None:
        if not common.as_json:
            output.print_line(f"delete topic [{topic}] from {where} success.")

    await warn_of_reordering(session, topic, dict.fromkeys(leaders.values(), 0))
    try:
        await delete_everywhere(session, topic, cluster, leaders, show)
    except AdminError as e:
        return e
    return None
