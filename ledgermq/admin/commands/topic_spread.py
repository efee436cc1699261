"""`mqadmin spreadTopic`: gives a topic other broker groups or queues, with its keys in order."""

from collections.abc import Sequence
from functools import partial

import click

from ledgermq.admin import output
from ledgermq.admin.cluster import placement
from ledgermq.admin.cluster.cluster_state import all_brokers, closed_brokers
from ledgermq.admin.cluster.cuts import waiting_groups
from ledgermq.admin.cluster.facts import Broker, find_own
from ledgermq.admin.cluster.placement import Move, open_queues
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.move.moving import is_ordered, stage, switch_producers
from ledgermq.admin.move.options import ORDERED, YES, confirm, refusal_notice
from ledgermq.admin.options import CLUSTER, TIMEOUT, TOPIC
from ledgermq.client.admin.connections import connections_of
from ledgermq.client.admin.failover import despite_failover
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError

_MAX_QUEUES = 65_536


@subcommand(
    "spreadTopic",
    help_text="Give a topic other broker groups or another number of queues, while it is in use."
    " The messages of each key stay in order: an ordered consumer group finishes the old queues"
    " before it gets new messages. After an interruption, repeat the command.",
    examples="""
        mqadmin spreadTopic -n 127.0.0.1:9876 -t Orders -c RaftCluster
        mqadmin spreadTopic -n 127.0.0.1:9876 -t Orders -b RaftNode01,RaftNode02   these only
        mqadmin spreadTopic -n 127.0.0.1:9876 -t Orders -w 16   more queues in the same groups
    """,
    modifies=True,
)
@TOPIC
@CLUSTER
@click.option("-b", "--brokerName", "names", help="Exactly these broker groups, joined by ','.")
@click.option(
    "-w",
    "--writeQueueNums",
    "queues",
    type=click.IntRange(1, _MAX_QUEUES),
    help="Queues in each group; by default as many as now.",
)
@ORDERED
@YES
@TIMEOUT
async def spread_topic(
    common: CommonOptions,
    topic: str,
    cluster: str | None,
    names: str | None,
    queues: int | None,
    *,
    ordered: bool,
    is_confirmed: bool,
    timeout_ms: int,
) -> None:
    """Plan the move, ask, and return when the new layout accepts sends."""
    topic = topic.strip()
    if (cluster and names) or not (cluster or names or queues):
        raise click.UsageError("give either -c CLUSTER or -b GROUP,…, or only -w QUEUES")
    async with common.session(timeout_ms) as session:

        async def prepare() -> tuple[Move, bool]:
            brokers = await all_brokers(session)
            groups = await _chosen(session, brokers, topic, cluster, names)
            move = placement.spread(brokers, topic, groups, queues)
            return move, ordered or await is_ordered(session, brokers, topic)

        move, is_strict = await despite_failover(prepare)
        notice = [refusal_notice([topic])] if is_strict else []
        confirm(notice, f"Spread {topic} over {move.describe()}?", is_confirmed=is_confirmed)
        await despite_failover(partial(_spread, session, move, is_strict=is_strict))
        common.progress(f"{topic} accepts messages at {move.describe()}.")
        waiting = await despite_failover(partial(_report_holds, common, session, move))
    if common.as_json:
        output.show_json({"topic": topic, "queues": move.queues, "waiting": waiting})


async def _chosen(
    session: Session, brokers: Sequence[Broker], topic: str, cluster: str | None, names: str | None
) -> list[str]:
    """Return the groups that -b or -c name; without them, those that accept the topic now."""
    if names:
        named = [find_own(brokers, name.strip()).name for name in names.split(",")]
        if closed := sorted(await closed_brokers(session) & {*named}):
            raise AdminError(
                f"{closed[0]} is retired, or has no write permission; nothing was changed",
                'To use it again, see docs/scale.md, "Retire a broker group"',
            )
        return named
    used = [broker for broker in brokers if open_queues(broker.topics.get(topic))]
    if not cluster:
        return [broker.name for broker in used]
    members = {b.name for b in brokers if b.is_own and b.cluster == cluster.strip()}
    for name in sorted(members & await closed_brokers(session)):
        output.warn(f"{name} is left out, because it is being retired or has no write permission")
        members.remove(name)
    if not members:
        raise AdminError(
            f"the cluster {cluster} has no ledgermq broker group that accepts messages",
            f"List the clusters: mqadmin clusterList -n {session.name_server}",
        )
    return [*members, *(broker.name for broker in used if broker.cluster != cluster.strip())]


async def _spread(session: Session, move: Move, *, is_strict: bool) -> None:
    brokers = await all_brokers(session)
    for name in move.queues:
        find_own(brokers, name)
    await stage(session, brokers, [move])
    await switch_producers(session, brokers, move, is_strict=is_strict)


async def _report_holds(common: CommonOptions, session: Session, move: Move) -> list[str]:
    """Name the consumer groups that must finish the old queues first, and return them."""
    holds = {h.consumer_group: h for h in await waiting_groups(session, move.topic, move.queues)}
    for group, hold in holds.items():
        common.progress(hold.describe())
        if not await connections_of(session, group):
            output.warn(f"the consumer group {group} has no consumer; no other one waits for it")
    return sorted(holds)
