"""Lets a broker inside the test's process remove its log files, as a filling disk does."""

from functools import partial
from typing import Any
from unittest.mock import Mock

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.retention.room.limits import DiskUse
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.disks import disk_at
from tests.support.requests import send_request, topic_request
from tests.support.standalone import StandaloneBroker

FILE_BYTES = 64 << 10
SETTINGS: dict[str, Any] = {
    "mapped_file_size_commit_log": FILE_BYTES,
    "clean_resource_interval_ms": 20,
    "delete_commit_log_files_interval_ms": 1,
    "flush_interval_consume_queue_ms": 20,
    "flush_consume_queue_thorough_interval_ms": 20,
}
NOT_HELD = "+hold.unread=false"

Broker = Brokers | StandaloneBroker


async def leader_of(broker: Broker) -> BrokerApp:
    return await broker.leader() if isinstance(broker, Brokers) else broker.app


async def ask(broker: Broker, command: Any, code: int | None = 0) -> Any:
    reply = await broker.client.request((await leader_of(broker)).config.address, command, 60_000)
    assert code in (None, reply.code), (reply.code, reply.remark)
    return reply


def set_disk(app: BrokerApp, used_ratio: float) -> None:
    """Let other files fill a large disk, whatever the broker appends or removes."""
    app.engine.gauge._read = partial(disk_at, used_ratio)
    app.engine.gauge.measure()


def limit_disk(app: BrokerApp, files: int) -> None:
    """Give the log a disk of its own, with the size of so many files."""
    gauge = app.engine.gauge
    gauge._read = lambda: [
        DiskUse(gauge.room.log_bytes, max(files * FILE_BYTES - gauge.room.log_bytes, 0))
    ]
    # Unlike a real disk, this one frees a file's space before the gauge measures the removal.
    gauge._unfreed.removed = Mock()
    gauge.measure()


async def end_file(broker: Broker) -> None:
    """Complete the current log file with messages that nobody holds."""
    await ask(broker, topic_request("Clicks", 1, attributes=NOT_HELD))
    for _ in range(2):
        await ask(broker, send_request("Clicks", bytes(40_000)))


async def remove_files(broker: Broker) -> None:
    """Fill all disks until the files with all present messages are removed."""
    leader = await leader_of(broker)
    apps = list(broker.apps.values()) if isinstance(broker, Brokers) else [leader]
    end_pos = leader.engine.end_pos
    await end_file(broker)
    for app in apps:
        set_disk(app, 0.86)
    await until(lambda: all(app.engine.begin_pos >= end_pos for app in apps), what="the removal")
    for app in apps:
        set_disk(app, 0.1)
    await until(lambda: not leader.engine.gauge.action.files, what="the last removal")
