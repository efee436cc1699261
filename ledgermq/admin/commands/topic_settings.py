"""`mqadmin updateTopicPerm`, `updateOrderConf`: change one setting of a topic.

Flags and texts: the subcommands of the same names of RocketMQ 4.9.
"""

import click
from msgspec.structs import replace

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER, CLUSTER, TOPIC, chosen_leaders
from ledgermq.client.admin import previews
from ledgermq.client.admin.layouts import first_layout
from ledgermq.client.admin.name_servers import ORDER_NAMESPACE, delete_value, get_value, put_value
from ledgermq.client.admin.reordering import would_reorder, writable_queues
from ledgermq.client.admin.topics import put_topic, topic_config
from ledgermq.client.errors import AdminError

from .topic_change import describe


@subcommand(
    "updateTopicPerm",
    help_text="Change whether producers and consumers may use a topic.",
    examples="""
        mqadmin updateTopicPerm -n 127.0.0.1:9876 -c RaftCluster -t TopicTest -p 4   read only
        mqadmin updateTopicPerm -n 127.0.0.1:9876 -b 127.0.0.1:30911 -t TopicTest -p 6
    """,
    modifies=True,
)
@BROKER
@CLUSTER
@TOPIC
@click.option(
    "-p", "--perm", type=click.Choice(["2", "4", "6"]), required=True, help="2 write, 4 read, 6."
)
async def update_topic_perm(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, topic: str, perm: str
) -> None:
    """Read the topic at each leader that has it, and store it with the new permission."""
    topic, changed = topic.strip(), []
    async with common.session() as session:
        leaders = await chosen_leaders(session, broker_addr, cluster)
        settings = {a: found for a in leaders if (found := await topic_config(session, a, topic))}
        if not settings:
            raise AdminError(
                f"{broker_addr or cluster} has no topic {topic}", "List topics: mqadmin topicList"
            )
        queues = {a: writable_queues(t.write_queue_nums, int(perm)) for a, t in settings.items()}
        await common.preview(previews.of_topic_change(session, topic, leaders, {}))
        await would_reorder(session, topic, queues, output.warn)
        layout = None
        if cluster and any(one.is_lite for one in settings.values()):
            named = (await session.leaders(cluster)).items()
            layout = await first_layout(session, {n: queues[a] for n, a in named if a in queues})
        for addr, known in settings.items():
            if known.perm == int(perm):
                output.warn(f"new perm equals to the old one! ({addr})")
                continue
            new = replace(known, perm=int(perm))
            await put_topic(session, addr, new, layout=layout)
            changed.append({"brokerAddr": addr, "from": known.perm, "to": int(perm)})
            if not common.as_json:
                output.print_line(
                    f"update topic perm from {known.perm} to {perm} in {addr} success."
                )
                if broker_addr is not None:
                    output.print_line(f"{describe(new)}.")
    if common.as_json:
        output.show_json(changed)


@subcommand(
    "updateOrderConf",
    help_text="Show, set or delete the order configuration of a topic.",
    examples="""
        mqadmin updateOrderConf -n 127.0.0.1:9876 -t Orders -m get
        mqadmin updateOrderConf -n 127.0.0.1:9876 -t Orders -m put -v 'RaftNode00:8;RaftNode01:8'
    """,
    modifies=True,
)
@TOPIC
@click.option("-v", "--orderConf", "conf", help="Queues by broker name: a:8;b:8")
@click.option(
    "-m", "--method", type=click.Choice(["put", "get", "delete"]), required=True, help="What to do."
)
async def update_order_conf(
    common: CommonOptions, topic: str, conf: str | None, method: str
) -> None:
    """Use the name servers' key-value store."""
    topic, conf = topic.strip(), (conf or "").strip()
    async with common.session() as session:
        if method == "get":
            conf = await get_value(session, ORDER_NAMESPACE, topic)
        elif method == "delete":
            await delete_value(session, ORDER_NAMESPACE, topic)
        elif conf:
            await put_value(session, ORDER_NAMESPACE, topic, conf)
        else:
            raise AdminError("put needs an order configuration", "Add -v 'brokerName:queues;…'")
    if common.as_json:
        output.show_json({"topic": topic, "orderConf": conf or None})
        return
    verb = "update" if method == "put" else method
    shown = "" if method == "delete" else f", orderConf=[{conf}]"
    output.print_line(f"{verb} orderConf success. topic=[{topic}]{shown}")
