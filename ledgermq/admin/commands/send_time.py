"""`mqadmin checkMsgSendRT`, `clusterRT`: how long a send takes.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

import asyncio
import time
from datetime import datetime

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TOPIC
from ledgermq.admin.output import Columns
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.session_sends import SendSpec, Target, choose_target, put
from ledgermq.client.errors import AdminError

_SENDS = Columns(
    "%-32s  %-4s  %-20s    %s",
    {"#Broker Name": "brokerName", "#QID": "queueId", "#Send Result": "sent", "#RT": "ms"},
)
_CLUSTERS = Columns(
    "%-24s  %-24s  %-4s  %-8s  %-8s",
    {
        "#Cluster Name": "cluster",
        "#Broker Name": "brokerName",
        "#RT": "meanMs",
        "#successCount": "successes",
        "#failCount": "failures",
    },
)
_AMOUNT = click.option(
    "-a", "--amount", type=click.IntRange(1), default=100, show_default=True, help="Messages."
)
_SIZE = click.option(
    "-s", "--size", type=click.IntRange(1), default=128, show_default=True, help="Bytes of each."
)
Row = tuple[str, int, bool, int]


async def _timed_sends(session: Session, topic: str, amount: int, size: int) -> list[Row]:
    """Send messages one after the other, to one queue after the other; the times are in ms."""
    spec = SendSpec(topic, b"a" * size, {}, None, None)
    route = await session.route(topic)
    names = sorted({q.broker_name for q in route.queue_datas if q.perm & 2})
    first = [choose_target(route, spec._replace(broker_name=name, queue_id=0)) for name in names]
    counts = {q.broker_name: q.write_queue_nums for q in route.queue_datas}
    targets = [
        Target(target.broker_name, number, target.addr)
        for target in first
        for number in range(counts[target.broker_name])
    ]
    if not targets:
        raise AdminError(f"topic {topic} is not writable", f"See: mqadmin topicRoute -t {topic}")
    rows = []
    for number in range(amount):
        target, start = targets[number % len(targets)], time.monotonic()
        try:
            await put(session, target, spec)
            sent = True
        except LedgerMQError as e:
            output.warn(f"a send to {target.broker_name} failed: {e}")
            sent = False
        ms = round((time.monotonic() - start) * 1000)
        rows.append((target.broker_name, target.queue_id, sent, ms))
    return rows


def _mean_ms(rows: list[Row]) -> float:
    """Return the mean without the first send, which also connects."""
    counted = [row[3] for row in rows[1:] or rows]
    return sum(counted) / len(counted)


@subcommand(
    "checkMsgSendRT",
    help_text="Send test messages to a topic and show how long each takes.",
    examples="mqadmin checkMsgSendRT -n 127.0.0.1:9876 -t TopicTest -a 20 -s 1024",
    modifies=True,
)
@TOPIC
@_AMOUNT
@_SIZE
async def check_msg_send_rt(common: CommonOptions, topic: str, amount: int, size: int) -> None:
    """Get the route, then send."""
    async with common.session() as session:
        rows = await _timed_sends(session, topic.strip(), amount, size)
    output.show(_SENDS.table(rows), as_json=common.as_json)
    if not common.as_json:
        output.print_line(f"Avg RT: {_mean_ms(rows):.2f}")


@subcommand(
    "clusterRT",
    help_text="Send test messages to every broker group, again and again, and show the mean time.",
    examples="""
        mqadmin clusterRT -n 127.0.0.1:9876
        mqadmin clusterRT -n 127.0.0.1:9876 -a 20 -i 0   once
    """,
    modifies=True,
)
@_AMOUNT
@_SIZE
@click.option("-c", "--cluster", help="Only this cluster.")
@click.option("-p", "--printLog", "as_log", type=bool, default=False, help="true: lines with '|'.")
@click.option("-m", "--machineRoom", "room", default="noname", help="A name for the lines of -p.")
@click.option(
    "-i",
    "--interval",
    "interval_s",
    type=click.IntRange(0),
    default=10,
    show_default=True,
    help="Seconds between rounds; 0 for one round.",
)
async def cluster_rt(
    common: CommonOptions,
    amount: int,
    size: int,
    cluster: str | None,
    as_log: bool,
    room: str,
    interval_s: int,
) -> None:
    """Send to the topic that is named like the broker group."""
    async with common.session() as session:
        while True:
            info = await session.cluster_info()
            if cluster is not None and cluster not in info.cluster_addr_table:
                raise AdminError(f"cluster [{cluster}] not exist", "List: mqadmin clusterList")
            rows = []
            for name in [cluster] if cluster else sorted(info.cluster_addr_table):
                for broker_name in sorted(info.cluster_addr_table[name]):
                    sends = await _timed_sends(session, broker_name, amount, size)
                    good = sum(sent for _, _, sent, _ in sends)
                    rows.append((name, broker_name, _mean_ms(sends), good, amount - good))
            if as_log:
                now = datetime.now().astimezone()
                for name, broker_name, mean, *_ in rows:
                    output.print_line(
                        f"{now:%Y-%m-%d %H:%M:%S}|{room}|{name}|{broker_name}|{mean:.0f}"
                    )
            else:
                output.show(_CLUSTERS.table(rows), as_json=common.as_json)
            if not interval_s:
                return
            await asyncio.sleep(interval_s)
