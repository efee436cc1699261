"""Options that several subcommands have, and the brokers that -b and -c name."""

import datetime
import re
import sys
from pathlib import Path

import click

from ledgermq.client.admin.session import Session, present_leaders
from ledgermq.client.arguments import LAST_MS
from ledgermq.client.errors import AdminError

from .duration import Duration

TOPIC = click.option("-t", "--topic", required=True, help="Topic name.")
CLUSTER = click.option(
    "-c", "--clusterName", "--cluster", "cluster", help="Every group of this cluster."
)
# RocketMQ 5 needs it to find light topics.
ROUTE_CLUSTER = click.option(
    "-c", "--cluster", expose_value=False, help="Of no effect: the route names the brokers."
)
BROKER = click.option("-b", "--brokerAddr", "broker_addr", help="host:port of one broker.")
BROKER_NAME = click.option("-b", "--brokerName", "broker_name", required=True, help="Broker name.")
CONSUMER_GROUP = click.option(
    "-g", "--consumerGroup", "group", required=True, help="Consumer group."
)
CONFIG_FILE = click.option(
    "-c",
    "--configFile",
    "config_file",
    type=click.Path(path_type=Path),
    help="The broker's file, as for mqbroker -c.",
)
MESSAGE_ID = click.option("-i", "--msgId", "msg_id", required=True, help="Message id.")
# A busy Java broker needs several seconds for its statistics (28, 317).
TIMEOUT = click.option(
    "--timeout",
    "timeout_ms",
    type=Duration(1, 3600),
    callback=lambda _ctx, _option, seconds: round(seconds * 1000),
    default="30s",
    show_default=True,
    help="How long to wait for each response of a server.",
)


def read_secret(_ctx: click.Context, _option: click.Parameter, value: str | None) -> str | None:
    """The callback of an option whose value "-" means a line of stdin, which `ps` does not show."""
    return sys.stdin.readline().strip() if value == "-" else value


async def chosen_leaders(
    session: Session, broker_addr: str | None, cluster: str | None
) -> list[str]:
    """Return the address given with -b, else the leaders' addresses of the cluster given with -c.

    Raises:
        AdminError: neither is given, or the cluster lacks a leader.
    """
    if broker_addr is None and cluster is None:
        raise AdminError(
            "the command needs either a broker or a cluster",
            f"Add -c <cluster> or -b host:port; see: mqadmin clusterList -n {session.name_server}",
        )
    if broker_addr is not None:
        return [broker_addr.strip()]
    return list((await session.leaders(cluster or "")).values())


async def chosen_or_all(
    session: Session, broker_addr: str | None, cluster: str | None = None
) -> list[str]:
    """Like `chosen_leaders`; without either option, all leaders that there are."""
    if broker_addr is None and cluster is None:
        groups = (await session.cluster_info()).broker_addr_table.values()
        return list(present_leaders(groups).values())
    return await chosen_leaders(session, broker_addr, cluster)


async def chosen_brokers(
    session: Session, broker_addr: str | None, cluster: str | None
) -> dict[str, str]:
    """Like `chosen_leaders`, but with the followers, as address -> address of its leader."""
    if broker_addr is not None:
        return dict.fromkeys(await chosen_leaders(session, broker_addr, cluster), "")
    await chosen_leaders(session, broker_addr, cluster)
    info = await session.cluster_info()
    brokers = [info.broker_addr_table[n] for n in sorted(info.cluster_addr_table[cluster or ""])]
    return {addr: b.leader or "" for b in brokers for _, addr in sorted(b.broker_addrs.items())}


def timestamp(text: str | None) -> int | None:
    """Parse ms since 1970, or yyyy-MM-dd#HH:mm:ss:SSS in local time, to ms since 1970.

    Raises:
        AdminError: the text has neither format.
    """
    if text is None or re.fullmatch("[0-9]{1,19}", text.strip()):
        return min(int(text), LAST_MS) if text else None
    try:
        moment = datetime.datetime.strptime(text.strip(), "%Y-%m-%d#%H:%M:%S:%f").astimezone()
    except (ValueError, OverflowError) as e:
        raise AdminError(
            f"{text!r} is not a valid time", "Write ms since 1970, or e.g. 2025-11-21#09:30:00:000"
        ) from e
    return int(moment.timestamp() * 1000)


def local_time(timestamp_ms: int, *, with_ms: bool = False) -> str:
    """Format a time as in "2025-11-21 09:30:00", with_ms as in "2025-11-21 09:30:00,125"."""
    moment = datetime.datetime.fromtimestamp(timestamp_ms / 1000, datetime.UTC).astimezone()
    return f"{moment:%Y-%m-%d %H:%M:%S}" + (f",{timestamp_ms % 1000:03d}" if with_ms else "")
