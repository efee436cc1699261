"""Estimates what the nodes of a new group need, from what the old broker holds today. No I/O."""

from typing import NamedTuple

from ledgermq.admin.cluster.facts import Broker, Cluster
from ledgermq.client.admin.status import number

# Bytes per message in addition to Java's record: the entry header, its index unit, a consume queue
# unit, and one or two keys.
_BESIDES_RECORD = 48 + 32 + 20 + 40
# Above this disk usage, brokers remove log files before their retention time ends.
_FULL_DISK = 0.75
_HOURS_PER_DAY = 24
# More than three log files, which a node needs to carry unread messages.
_MIN_DISK_BYTES = 4 << 30
# Memory of a broker under load, and per client: docs/internals/performance.md.
_BROKER_BYTES = 60_000_000
_CLIENT_BYTES = 10_000


class Need(NamedTuple):
    """The resources of each node in the broker group that replaces an old broker.

    Attributes:
        broker: name of the old broker.
        kept_bytes: size of its log.
        daily_bytes: bytes stored yesterday.
        disk_bytes: size of the disk for as many days as the old broker keeps messages.
        memory_bytes: memory of the process; the page cache uses the rest of the machine's.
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
    status = broker.status
    kept, size = status.log_bytes, status.average_message_bytes
    yesterday = max(status.stored.yesterday, 0)
    hours = number(broker.config, "fileReservedTime") or 72
    log = max(kept, yesterday * size * hours / _HOURS_PER_DAY)
    disk = log * (1 + _BESIDES_RECORD / size) / _FULL_DISK if size else log / _FULL_DISK
    return Need(
        broker.name,
        kept,
        int(yesterday * size),
        max(int(disk), _MIN_DISK_BYTES),
        _BROKER_BYTES + clients * _CLIENT_BYTES,
    )


def size_text(count: int) -> str:
    """Return a number of bytes as in "3.2 GB"."""
    value = float(count)
    for unit in ("bytes", "KB", "MB", "GB"):
        if value < 1000:
            return f"{value:.0f} {unit}" if unit == "bytes" else f"{value:.1f} {unit}"
        value /= 1000
    return f"{value:.1f} TB"
