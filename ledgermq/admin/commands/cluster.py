"""`mqadmin clusterList`: every broker with its role, address and load.

Columns and their formats: ClusterListSubCommand of RocketMQ 4.9.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.output import Table
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.admin.brokers import runtime_infos
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus, Traffic
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.route import ClusterInfo
from ledgermq.remoting.names import LEADER_ID

_PLAIN = "%-16s  %-22s  %-4s  %-22s %-16s %19s %19s %10s %5s %6s"
_COLUMNS = (
    "#Cluster Name",
    "#Broker Name",
    "#BID",
    "#Addr",
    "#Version",
    "#InTPS(LOAD)",
    "#OutTPS(LOAD)",
    "#PCWait(ms)",
    "#Hour",
    "#SPACE",
)
_OPTIONAL = ("#PCWait(ms)", "#Hour", "#SPACE", "#Version", "#OutTPS(LOAD)", "#InTPS(LOAD)")
_PLAIN_MORE = "%-16s  %-32s %14s %14s %14s %14s"
_COLUMNS_MORE = (
    "#Cluster Name",
    "#Broker Name",
    "#InTotalYest",
    "#OutTotalYest",
    "#InTotalToday",
    "#OutTotalToday",
)
_MS_PER_HOUR = 3_600_000
_SILENT = BrokerStatus()


class Broker(NamedTuple):
    """A broker, one row of the table."""

    cluster: str
    name: str
    broker_id: int
    addr: str


@subcommand(
    "clusterList",
    help_text="List every broker of every cluster. BID 0 is the leader of its group.",
    examples="""
        mqadmin clusterList -n 127.0.0.1:9876
        mqadmin clusterList -n 127.0.0.1:9876 -i 2            every two seconds
        mqadmin clusterList -n '10.0.0.1:9876;10.0.0.2:9876' -m   message counts
        mqadmin clusterList -n 127.0.0.1:9876 --json | jq '.[] | select(.brokerId == 0) | .addr'
    """,
)
@click.option("-m", "--moreStats", "more", is_flag=True, help="Message counts per day.")
@click.option(
    "-i", "--interval", "interval_s", type=click.IntRange(1), help="Repeat every N seconds."
)
@click.option("-c", "--clusterName", "cluster", help="Only this cluster.")
async def cluster_list(
    common: CommonOptions, more: bool, interval_s: int | None, cluster: str | None
) -> None:
    """List the brokers with the statistics of each."""
    async with common.session() as session:
        while True:
            await _show_once(session, common, cluster, more=more)
            if interval_s is None:
                return
            await asyncio.sleep(interval_s)


async def _show_once(
    session: Session, common: CommonOptions, cluster: str | None, *, more: bool
) -> None:
    info = await session.cluster_info()
    if cluster is not None and cluster not in info.cluster_addr_table:
        known = ", ".join(sorted(info.cluster_addr_table)) or "none"
        raise AdminError(
            f"the name server {session.name_server} has no cluster {cluster}",
            f"Its clusters: {known}.",
        )
    brokers = [b for b in _brokers(info) if cluster in (None, b.cluster)]
    answers = await runtime_infos(session, [b.addr for b in brokers])
    stats: dict[str, BrokerStatus] = {}
    for broker in brokers:
        answer = answers[broker.addr]
        if isinstance(answer, LedgerMQError):
            output.warn(f"no statistics of {broker.name} id {broker.broker_id}: {answer}")
        else:
            stats[broker.addr] = answer
    output.show(
        _more_table(brokers, stats) if more else _table(brokers, stats), as_json=common.as_json
    )
    if not brokers:
        output.warn(
            f"no broker is registered at {session.name_server};"
            f" start one: mqbroker -n {session.name_server} -c <broker.conf>"
        )
    for broker in brokers:
        if missing := stats.get(broker.addr, _SILENT).missing_copies:
            output.warn(missing)
    led = {b.name for b in brokers if b.broker_id == LEADER_ID}
    waiting = {b.name: stats.get(b.addr, _SILENT).waiting_for for b in brokers}
    for name, missing in waiting.items():
        if missing and name not in led:
            output.warn(
                f"{name} is waiting for {missing} (a new group starts when all its nodes are up)"
            )


def _brokers(info: ClusterInfo) -> Iterator[Broker]:
    for cluster in sorted(info.cluster_addr_table):
        for name in sorted(info.cluster_addr_table[cluster]):
            group = info.broker_addr_table.get(name)
            for broker_id, addr in sorted(group.broker_addrs.items()) if group else ():
                yield Broker(cluster, name, broker_id, addr)


def _table(brokers: list[Broker], stats: Mapping[str, BrokerStatus]) -> Table:
    table = Table(_PLAIN, _COLUMNS, right=frozenset(_COLUMNS[5:]), optional=_OPTIONAL)
    now_ms = time.time() * 1000
    for broker in brokers:
        known = stats.get(broker.addr, _SILENT)
        earliest_ms = known.oldest_message_ms
        hours = (now_ms - earliest_ms) / _MS_PER_HOUR if earliest_ms > 0 else 0.0
        used, lock_ms = known.disk_used, known.page_cache_lock_ms
        table.add(
            (
                broker.cluster,
                broker.name,
                str(broker.broker_id),
                broker.addr,
                known.version,
                _load(known.stored),
                _load(known.delivered),
                "" if lock_ms is None else f"{lock_ms:.0f}",
                f"{hours:.2f}",
                f"{used or 0.0:.4f}",
            ),
            {
                **_identity(broker),
                "version": known.version or None,
                "inTps": known.stored.per_second,
                "outTps": known.delivered.per_second,
                "pageCacheLockMs": lock_ms,
                "oldestMessageHours": round(hours, 2) if known.table else None,
                "diskUsedRatio": used,
                "answered": broker.addr in stats,
            },
        )
    return table


def _more_table(brokers: list[Broker], stats: Mapping[str, BrokerStatus]) -> Table:
    table = Table(_PLAIN_MORE, _COLUMNS_MORE, right=frozenset(_COLUMNS_MORE[2:]))
    for broker in brokers:
        known = stats.get(broker.addr, _SILENT)
        counts = {
            "inYesterday": known.stored.yesterday,
            "outYesterday": known.delivered.yesterday,
            "inToday": known.stored.today,
            "outToday": known.delivered.today,
        }
        table.add(
            (broker.cluster, broker.name, *(str(count) for count in counts.values())),
            {**_identity(broker), **counts},
        )
    return table


def _identity(broker: Broker) -> dict[str, str | int]:
    return {
        "cluster": broker.cluster,
        "brokerName": broker.name,
        "brokerId": broker.broker_id,
        "addr": broker.addr,
    }


def _load(traffic: Traffic) -> str:
    """Return e.g. "   123.40(0,0ms)": rate, queue length, age of the oldest queued request."""
    size, wait_ms = ("" if n is None else n for n in (traffic.queued, traffic.wait_ms))
    return f"{traffic.per_second or 0.0:9.2f}({size},{wait_ms}ms)"
