"""Consumers and operators' tools read old messages without knowing of the archive."""

import asyncio
from pathlib import Path

import aiohttp
import pytest

from ledgermq import Consumer
from ledgermq.broker.archive.generations import ArchiveReader
from ledgermq.broker.store_tools.archive_restore import restore_from_archive
from ledgermq.dashboard.server import Dashboard, Settings
from tests.integration.admin.conftest import mqadmin
from tests.integration.dashboard.test_server import page_with
from tests.support import until
from tests.support.archives import uploaded
from tests.support.requests import pull_request
from tests.unit.proxy.endpoint import Endpoint

from .old_messages import Archived, archived, numbers

pytestmark = pytest.mark.thorough


async def test_consumer_mqadmin_and_dashboard(tmp_path: Path) -> None:
    async with archived(tmp_path, name_servers=1) as group:
        for n in range(3):
            await group.send("T", b"old-%d" % n)
        await group.archive()
        where = await group.name_server()
        await until(lambda: group.name_servers[0].server.table.route("T"), what="the route")

        for command in ("consumeMessage", "printMsg"):
            result = await mqadmin(command, "-n", where, "-t", "T")
            assert all(f"old-{n}" in result.out for n in range(3)), (result.out, result.err)
        async with Dashboard(Settings(where, port=0)) as dashboard, aiohttp.ClientSession() as web:
            for path in ("messages?topic=T", "message?topic=T&broker=RaftNode00&queue=0&offset=1"):
                await page_with(web, f"{dashboard.url}/{path}", "old-1")

        received = []
        async with (
            Consumer("CG", "T", where, start="earliest") as consumer,
            asyncio.timeout(60),
        ):
            async for message in consumer:
                received.append(message.body)
                if len(received) == 3:
                    break
        assert received == [b"old-0", b"old-1", b"old-2"]


async def test_grpc_consumer_receives_and_buries_old_messages(tmp_path: Path) -> None:
    endpoint = Endpoint(tmp_path)
    endpoint.group = group = Archived(tmp_path, name_servers=1)
    async with endpoint:
        await endpoint.create("T")
        assert await endpoint.receive("T", wait_ms=0) == []
        for body in (b"0", b"1"):
            await endpoint.send("T", body)
        await group.archive()
        first, second = await endpoint.receive("T")
        assert (await endpoint.about("AckMessage", "T", first)).status.code == 20000
        buried = await endpoint.about("ForwardMessageToDeadLetterQueue", "T", second)
        assert buried.status.code == 20000
        app = await group.leader()
        await until(lambda: app.reader.max_offset("%DLQ%GT", 0), what="the dead letter")
        assert numbers(await group.read(app, "%DLQ%GT")) == [1]


async def test_restored_group_reads_its_parents_generation(tmp_path: Path) -> None:
    async with archived(tmp_path / "old") as old:
        for _ in range(2):
            await old.fill("T", 5)
            await old.archive()
        parent = (await uploaded(old)).generation
    new = Archived(tmp_path / "new", store=old.store)
    await restore_from_archive(new.config("n0"), ArchiveReader(old.store), parent, None)
    async with new:
        await new.fill("T", 5)
        await new.archive()
        app = await new.leader()
        assert (await uploaded(new)).generation != parent
        assert (await new.ask_until(app, pull_request("T", 0))).code == 0
        assert numbers(await new.read(app)) == list(range(5)) * 3
