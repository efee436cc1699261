"""A broker group whose oldest messages are only in its archive, and the requests of its readers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from ledgermq.broker.app import BrokerApp
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt, decode_records
from tests.support import until
from tests.support.archives import ARCHIVED, uploaded, using
from tests.support.brokers import Brokers
from tests.support.memory_store import MemoryStore
from tests.support.requests import pull_request, send_request

FILE_BYTES = ARCHIVED["mapped_file_size_commit_log"]


class CountingStore(MemoryStore):
    """`data_gets` counts the reads of data objects."""

    data_gets = 0

    async def get_range(self, name: str, start: int, end: int) -> bytes:
        self.data_gets += "/data/" in name
        return await super().get_range(name, start, end)


class Archived(Brokers):
    """Keeps a log file until `archive` is called. All nodes use `store`."""

    def __init__(self, folder: Path, store: CountingStore | None = None, **more: Any) -> None:
        settings = ARCHIVED | {
            "mapped_file_size_consume_queue": 200_000,
            "clean_resource_interval_ms": 20,
            "file_reserved_hours": 0,
            "delete_when": (),
        }
        super().__init__(folder, **settings | more)
        self.store = store or CountingStore()

    async def start(self, name: str = "n0") -> BrokerApp:
        with using(self.store):
            return await super().start(name)

    async def restart_with(self, **changes: Any) -> BrokerApp:
        """Restart a group of one with other settings."""
        await self.stop()
        self._more |= changes
        await self.start()
        return await self.leader()

    async def fill(self, topic: str, count: int, queue_id: int = 0, size: int = 10) -> None:
        """Send messages whose body starts with their number; the tag is "odd" or "even"."""
        app = await self.leader()
        for n in range(count):
            properties = f"TAGS\x01{'odd' if n % 2 else 'even'}\x02n\x01{n}\x02"
            body = (b"%d" % n).ljust(size)
            reply = await self.ask(app, send_request(topic, body, queue_id, properties=properties))
            assert reply.code == 0, reply.remark

    async def archive(self) -> None:
        """Wait until all messages so far have left the log of every node."""
        end_pos = await self.complete_file()
        if (await self.leader()).config.has_archive:
            await uploaded(self)
        await self.removed(end_pos)

    async def complete_file(self) -> int:
        """Fill the log's last file; return the previous end of the log."""
        app = await self.leader()
        end_pos: int = app.engine.end_pos
        await self.create_topic("Filler")
        while app.engine.end_pos // FILE_BYTES == end_pos // FILE_BYTES:
            await self.send("Filler", bytes(16_000))
        return end_pos

    async def removed(self, end_pos: int) -> None:
        """Let all nodes remove the log up to a position."""
        app = await self.leader()

        def is_removed() -> bool:
            app.engine.remove_expired()
            return all(node.engine.begin_pos >= end_pos for node in self.apps.values())

        await until(is_removed, timeout_s=30, what="the removal of log files")

    async def read(
        self, app: BrokerApp, topic: str = "T", offset: int = 0, **more: Any
    ) -> list[MessageExt]:
        """Pull a queue to its end; no response may move the offset, or be an error."""
        found: list[MessageExt] = []
        while (reply := await self.ask(app, pull_request(topic, offset, **more))).code != 19:
            assert reply.code in (0, 20), (reply.code, reply.remark)
            found += decode_records(reply.body)
            offset = int(reply.ext["nextBeginOffset"])
        return found

    async def ask_until(self, app: BrokerApp, command: RemotingCommand) -> RemotingCommand:
        """Repeat a request while the response is error 1, as clients do."""
        async with asyncio.timeout(60):
            while (reply := await self.ask(app, command)).code == 1:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        return reply

    def objects(self, kind: str) -> list[str]:
        """Return the names in the folder `kind` of the archive, oldest first."""
        return sorted(name for name in self.store.objects if f"/{kind}/" in name)


@asynccontextmanager
async def archived(folder: Path, **more: Any) -> AsyncIterator[Archived]:
    """Run a group that has the topic T, with two queues."""
    group = Archived(folder, **more)
    with using(group.store):  # for early snapshots
        async with group:
            await group.create_topic("T", queues=2)
            yield group


def numbers(messages: list[MessageExt]) -> list[int]:
    return [int(message.body) for message in messages]


def queue_request(code: RequestCode, topic: str = "T", **more: object) -> RemotingCommand:
    fields = {"topic": topic, "queueId": 0} | more
    return request(code, {name: str(value) for name, value in fields.items()})
