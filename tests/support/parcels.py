"""Brokers in this process whose disks are so small that they carry unread messages."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

from ledgermq.broker import app as broker_app
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.retention.room.limits import DiskUse
from ledgermq.broker.retention.room.unfreed_space import UnfreedSpace
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.message import MessageExt, decode_records
from tests.support import until
from tests.support.requests import pull_request, send_request, topic_request

FILE_BYTES = 64 << 10
DISK_BYTES = 16 * FILE_BYTES
# Fields of `BrokerConfig`.
CARRYING: dict[str, Any] = {
    "mapped_file_size_commit_log": FILE_BYTES,
    "mapped_file_size_consume_queue": 200_000,
    "max_message_size": 16 << 10,
    "clean_resource_interval_ms": 20,
    "delete_commit_log_files_interval_ms": 0,
}

Ask = Callable[[RemotingCommand], Awaitable[RemotingCommand]]


@contextmanager
def small_disks() -> Iterator[dict[str, int]]:
    """Give each broker a disk that only its log fills; yields other sizes by a part of the path."""
    sizes: dict[str, int] = {}

    def read_disks(_boot_id: str, *folders: Path) -> list[DiskUse]:
        files = {
            path
            for folder in folders
            for place in ("commitlog", "dledger-*/data")
            for path in folder.glob(f"{place}/0*")
        }
        used = 0
        for path in files:
            with suppress(FileNotFoundError):
                used += path.stat().st_blocks * 512
        size = next((n for part, n in sizes.items() if part in str(folders[0])), DISK_BYTES)
        return [DiskUse(used, max(size - used, 0))]

    # Unlike a real disk, this one frees a file with its name, before a broker measures the effect.
    with (
        patch.object(broker_app, "read_disks", read_disks),
        patch.object(UnfreedSpace, "removed", lambda *_: None),
    ):
        yield sizes


async def send_filler(ask: Ask, app: BrokerApp) -> RemotingCommand:
    """Send a message that nobody holds; a disk may refuse it."""
    if "Filler" not in app.metadata.topics:
        reply = await ask(topic_request("Filler", 1, attributes="+hold.unread=false"))
        assert reply.code == 0, reply.remark
    return await ask(send_request("Filler", bytes(8000)))


async def fill_until(ask: Ask, app: BrokerApp, is_done: Callable[[], object]) -> None:
    """Send such messages until a condition holds."""
    for _ in range(2000):
        if is_done():
            return
        if (await send_filler(ask, app)).code:
            await until(lambda: is_done() or app.node.room(), what="room for sends")
    raise AssertionError("the condition never held")


async def turn_over(ask: Ask, app: BrokerApp) -> None:
    """Send such messages until all present log files are removed."""
    end_pos = app.engine.end_pos
    await fill_until(ask, app, lambda: app.engine.begin_pos >= end_pos)


async def read_from(ask: Ask, topic: str, offset: int = 0, queue_id: int = 0) -> list[MessageExt]:
    """Pull a queue to its end; no response may move the offset, or be an error."""
    found: list[MessageExt] = []
    while (reply := await ask(pull_request(topic, offset, queue_id=queue_id))).code != 19:
        assert reply.code == 0, (reply.code, reply.remark, reply.ext)
        found += decode_records(reply.body)
        offset = int(reply.ext["nextBeginOffset"])
    return found
