"""`mqadmin updateSubGroup`, `deleteSubGroup`, `getConsumerConfig`, `setConsumeMode`.

Flags and texts: the subcommands of the same names of RocketMQ 4.9 and 5.3.
"""

from collections.abc import Container
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER, CLUSTER, chosen_leaders
from ledgermq.base.errors import PeerError
from ledgermq.client.admin import previews
from ledgermq.client.admin.connections import connected_consumers, is_orderly
from ledgermq.client.admin.groups import (
    delete_group,
    group_table,
    groups_of,
    put_group,
    put_request_mode,
)
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import delete_topic
from ledgermq.client.admin.updates import as_map, group_updates, require_given
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.group import (
    GroupRetryPolicy,
    SubscriptionGroupConfig,
)
from ledgermq.remoting.bodies.pop import POP_MODE, PULL_MODE, RequestMode
from ledgermq.remoting.names import DLQ_PREFIX, HOLD_UNREAD, RETRY_PREFIX

_GROUP = click.option("-g", "--groupName", "group", required=True, help="Consumer group.")


@subcommand(
    "updateSubGroup",
    help_text="Create a consumer group, or change it. An omitted option keeps its setting, and each"
    " change is printed to stderr.",
    examples="""
        mqadmin updateSubGroup -n 127.0.0.1:9876 -c RaftCluster -g stock
        mqadmin updateSubGroup -n 127.0.0.1:9876 -c RaftCluster -g stock -r 3   three retries
        mqadmin updateSubGroup -n 127.0.0.1:9876 -c RaftCluster -g stock -s false   may not consume
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@_GROUP
@click.option("-s", "--consumeEnable", "consume_enable", type=bool, help="true or false.")
@click.option(
    "-m",
    "--consumeFromMinEnable",
    "consume_from_min_enable",
    type=bool,
    help="Stored, of no effect.",
)
@click.option(
    "-d",
    "--consumeBroadcastEnable",
    "consume_broadcast_enable",
    type=bool,
    help="true: it may consume by broadcasting; at first false.",
)
@click.option(
    "-o",
    "--consumeMessageOrderly",
    "consume_message_orderly",
    type=bool,
    help="true: it consumes in order, also by gRPC.",
)
@click.option(
    "-q",
    "--retryQueueNums",
    "retry_queue_nums",
    type=click.IntRange(0),
    help="Queues of its retry topic; 0 drops failed messages.",
)
@click.option("-r", "--retryMaxTimes", "retry_max_times", type=int, help="Retries of a message.")
@click.option("-p", "--groupRetryPolicy", "policy", help="Pauses of retries, as JSON.")
@click.option(
    "-i", "--brokerId", "broker_id", type=click.IntRange(0), help="Broker id to pull from."
)
@click.option(
    "-w",
    "--whichBrokerWhenConsumeSlowly",
    "which_broker_when_consume_slowly",
    type=int,
    help="Broker id to pull a backlog from.",
)
@click.option(
    "-a",
    "--notifyConsumerIdsChanged",
    "notify_consumer_ids_changed_enable",
    type=bool,
    help="true: rebalance as soon as its members change.",
)
@click.option(
    "--attributes",
    help="Changes of attributes, as +order.by=key, +health.max.wait=26h or -priority.factor.",
)
async def update_sub_group(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    group: str,
    policy: str | None,
    attributes: str | None,
    **settings: Any,
) -> None:
    """Send the group's settings to the leaders."""
    group = group.strip()
    changes = list(filter(None, (attributes or "").strip().split(",")))
    # The defaults of RocketMQ's command, which differ from those of its broker.
    new = SubscriptionGroupConfig(
        group_name=group, consume_from_min_enable=False, consume_broadcast_enable=False
    )
    if policy is not None:
        try:
            settings["group_retry_policy"] = GroupRetryPolicy.decode(policy.encode())
        except PeerError as e:
            example = '{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1000,5000]}}'
            raise AdminError(
                f"-p is not a retry policy: {e.remark}", f"Write e.g. {example}"
            ) from e
    async with common.session() as session:
        leaders = await chosen_leaders(session, broker_addr, cluster)
        updates = (await group_updates(session, leaders, [new]))[group]
        require_given(f"consumer group {group}", updates.values(), settings, "--")
        if f"+{HOLD_UNREAD}=false" in changes:
            output.warn(
                f"retention may now remove the messages that {group} has not read, without a report"
            )
        for addr, update in updates.items():
            update.set(**settings)
            sent = as_map(update.inherited(changes) + changes)
            await put_group(session, addr, update.after, sent)
            if not common.as_json:
                output.print_line(f"create subscription group to {addr} success.")
            output.show_changes(f"consumer group {group}", addr, update.differences(changes))
    if common.as_json:
        output.show_json({"group": group, "brokers": leaders})
    else:
        shown = (replace(u.after, attributes=as_map(changes)) for u in updates.values())
        lines = (f"SubscriptionGroupConfig [{output.one_line(config)}]" for config in shown)
        output.print_line(*dict.fromkeys(lines))


@subcommand(
    "deleteSubGroup",
    help_text="Delete a consumer group; with -c also its retry and dead-letter topics.",
    examples="""
        mqadmin deleteSubGroup -n 127.0.0.1:9876 -c RaftCluster -g stock -r true
    """,
    modifies=True,
    question="Delete the consumer group {group}?",
    previews=True,
)
@BROKER
@CLUSTER
@_GROUP
@click.option("-r", "--removeOffset", "remove", type=bool, default=False, help="true: its offsets.")
async def delete_sub_group(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, group: str, remove: bool
) -> None:
    """Delete the group at the leaders, then its topics."""
    group = group.strip()
    where = f" in cluster [{cluster}]" if cluster else ""
    async with common.session() as session:
        leaders = await chosen_leaders(session, broker_addr, cluster)
        known = await session.topics() if cluster else []
        own = [topic for topic in (RETRY_PREFIX + group, DLQ_PREFIX + group) if topic in known]
        other = await _popper(session, group, known) if RETRY_PREFIX + group in own else None
        topics = [topic for topic in own if not (other and topic.startswith(RETRY_PREFIX))]
        await common.preview(
            previews.of_group_deletion(session, group, leaders, with_offsets=remove, topics=topics)
        )
        for addr in leaders:
            await delete_group(session, addr, group, with_offsets=remove)
            if not common.as_json:
                output.print_line(
                    f"delete subscription group [{group}] from broker [{addr}]{where} success."
                )
        for topic in own:
            if topic not in topics:
                if not common.as_json:
                    output.print_line(f"topic [{topic}] stays: it has the retries of {other}.")
                continue
            await delete_topic(session, topic, cluster or "", await session.leaders(cluster or ""))
            if not common.as_json:
                output.print_line(f"delete topic [{topic}] from cluster [{cluster}] success.")
    if common.as_json:
        output.show_json({"group": group, "brokers": leaders})


async def _popper(session: Session, group: str, known: Container[str]) -> str | None:
    """Find another user of a group's retry topic: group `a` that pops `b` uses that of `a_b`."""
    for at, char in enumerate(group):
        other, topic = group[:at], group[at + 1 :]
        if char == "_" and topic in known and other in await groups_of(session, topic):
            return f"group [{other}] in topic [{topic}]"
    return None


@subcommand(
    "getConsumerConfig",
    help_text="Show the settings of a consumer group on every broker group.",
    examples="mqadmin getConsumerConfig -n 127.0.0.1:9876 -g stock",
)
@_GROUP
async def get_consumer_config(common: CommonOptions, group: str) -> None:
    """Ask every leader for its groups."""
    async with common.session() as session:
        info = await session.cluster_info()
        tables = await session.at_leaders(group_table)
    sections = {}
    for name, groups in tables.items():
        if known := groups.get(group.strip()):
            cluster = info.broker_addr_table[name].cluster
            sections[f"{cluster}:{name}"] = msgspec.json.decode(known.encode())
    if not sections:
        raise AdminError(
            f"no broker has the consumer group {group}",
            "Create it: mqadmin updateSubGroup -c <cluster> -g <group>",
        )
    output.show_sections(sections, as_json=common.as_json, rule="=" * 29, width=40)


@subcommand(
    "setConsumeMode",
    help_text="Let the consumers of a group pull a topic, or pop from it, so that several share a"
    " queue. For Java clients of 5.x with setClientRebalance(false).",
    examples="""
        mqadmin setConsumeMode -n 127.0.0.1:9876 -c RaftCluster -t Payments -g stock -m POP
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@click.option("-t", "--topicName", "topic", required=True, help="Topic name.")
@_GROUP
@click.option(
    "-m",
    "--mode",
    type=click.Choice([PULL_MODE, POP_MODE], case_sensitive=False),
    required=True,
    help="How its consumers receive.",
)
@click.option(
    "-q",
    "--popShareQueueNum",
    "shared",
    type=int,
    default=0,
    help="Each consumer also pops from the queues of so many others; 0: from all.",
)
async def set_consume_mode(
    common: CommonOptions,
    broker_addr: str | None,
    cluster: str | None,
    topic: str,
    group: str,
    mode: str,
    shared: int,
) -> None:
    """Send the mode to the leaders."""
    topic, group = topic.strip(), group.strip()
    request_mode = RequestMode(
        topic=topic, consumer_group=group, mode=mode, pop_share_queue_num=shared
    )
    async with common.session() as session:
        leaders = await chosen_leaders(session, broker_addr, cluster)
        if mode == POP_MODE:
            await _refuse_orderly_listeners(session, group)
        for addr in leaders:
            await put_request_mode(session, addr, request_mode)
            if not common.as_json:
                output.print_line(f"set consume mode to {addr} success.")
    if common.as_json:
        output.show_json({"topic": topic, "group": group, "mode": mode, "brokers": leaders})
    else:
        output.print_line(
            f"topic[{topic}] group[{group}] consume mode[{mode}] popShareQueueNum[{shared}]"
        )


async def _refuse_orderly_listeners(session: Session, group: str) -> None:
    """Refuse pops to consumers that would drop the messages: Java's, as of 5.3.3, do so."""
    known = await connected_consumers(session, group)
    for client in known.connection_set if known else ():
        if client.language == "JAVA" and await is_orderly(session, group, client.client_id):
            raise AdminError(
                f"{client.client_id} has a MessageListenerOrderly, which Java's client never calls"
                " for popped messages",
                "Leave the group in mode PULL, or give it a MessageListenerConcurrently",
            )
