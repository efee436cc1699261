"""Estimates what the nodes of a new group need, from what the old broker holds today."""

from collections.abc import Mapping
from typing import NamedTuple

from .facts import Broker, Cluster

# Per message, besides the record that Java stores as well: the entry's header and its place in the
# index, a unit in the queue, one or two keys.
_BESIDES_RECORD = 48 + 32 + 20 + 40
# Above it, brokers remove old files before their time.
_FULL_DISK = 0.75
_HOURS_PER_DAY = 24
# Two log files, as a node has them from the beginning.
_LEAST_DISK = 2 << 30
# Of a broker under load, and for each client: docs/internals/performance.md.
_BROKER_BYTES = 60_000_000
_CLIENT_BYTES = 10_000


class Need(NamedTuple):
    """What each node of the group needs that replaces a broker.

    Attributes:
        broker: name of the old broker.
        kept_bytes: size of its log.
        daily_bytes: what was stored yesterday.
        disk_bytes: size of the disk for as many days as the old broker keeps messages.
        memory_bytes: of the process; the page cache takes what else the machine has.
    """

    broker: str
    kept_bytes: int
    daily_bytes: int
    disk_bytes: int
    memory_bytes: int


def needs(cluster: Cluster) -> list[Need]:
    """Return what a node needs in place of each old broker."""
    clients = sum(members.count for members in cluster.members.values())
    return [_need(broker, clients) for broker in cluster.brokers]


def _need(broker: Broker, clients: int) -> Need:
    figures = broker.figures
    kept = _number(figures, "commitLogMaxOffset") - _number(figures, "commitLogMinOffset")
    size = _number(figures, "putMessageAverageSize")
    yesterday = _number(figures, "msgPutTotalTodayMorning") - _number(
        figures, "msgPutTotalYesterdayMorning"
    )
    hours = _number(broker.config, "fileReservedTime") or 72
    log = max(kept, yesterday * size * hours / _HOURS_PER_DAY)
    disk = log * (1 + _BESIDES_RECORD / size) / _FULL_DISK if size else log / _FULL_DISK
    return Need(
        broker.name,
        int(kept),
        int(yesterday * size),
        max(int(disk), _LEAST_DISK),
        _BROKER_BYTES + clients * _CLIENT_BYTES,
    )


def _number(table: Mapping[str, str], key: str) -> float:
    """A number; 0 if the broker does not tell it, as Java's "null" or "NaN"."""
    try:
        value = float(table.get(key, "0"))
    except ValueError:
        return 0.0
    return value if 0 < value < float("inf") else 0.0


def size_text(count: int) -> str:
    """Return a number of bytes as in "3.2 GB"."""
    value = float(count)
    for unit in ("bytes", "KB", "MB", "GB"):
        if value < 1000:
            return f"{value:.0f} {unit}" if unit == "bytes" else f"{value:.1f} {unit}"
        value /= 1000
    return f"{value:.1f} TB"
