"""`Admin` with a real broker."""

import asyncio
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.client.admin.admin import Admin
from ledgermq.client.admin.groups import group_settings
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.consumer.simple_consumer import SimpleConsumer
from ledgermq.client.errors import AdminError, ClientClosed, InvalidArgument, TopicNotFound
from ledgermq.client.producer.producer import Producer
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.route import BrokerData
from tests.support import free_ports, until
from tests.support.brokers import GROUP, Brokers


@pytest.fixture
async def where(tmp_path: Path) -> AsyncIterator[str]:
    """The name server of a group of one node."""
    async with Brokers(tmp_path, name_servers=1) as group:
        yield await group.name_server()


async def test_topics(where: str) -> None:
    async with Admin(where) as admin:
        await admin.create_topic("Orders", queues=3, attributes={"message.type": "NORMAL"})
        assert "Orders" in await admin.topics()
        (settings,) = (await admin.settings("Orders")).values()
        assert (settings.queues, settings.read_queues, settings.writable) == (3, 3, True)
        assert settings.attributes == {"message.type": "NORMAL"}
        await admin.create_topic("Orders", queues=4, writable=False)
        settings = (await admin.settings("Orders"))[GROUP]
        assert (settings.queues, settings.writable, settings.readable) == (4, False, True)
        await admin.delete_topic("Orders")
        assert "Orders" not in await admin.topics()
        with pytest.raises(TopicNotFound, match="has no topic Orders"):
            await admin.settings("Orders")


async def test_lag_is_read_without_joining_the_group(where: str) -> None:
    held = asyncio.Event()

    async def handler(message) -> None:
        if message.body == b"2":
            held.set()
            await asyncio.Event().wait()

    async with Admin(where) as admin, Producer("pg", where) as producer:
        await admin.create_topic("T", queues=1)
        assert await admin.lag("cg") == await admin.members("cg") == []
        async with Consumer("cg", "T", where, start="earliest", drain_timeout=0) as consumer:
            await producer.send_many("T", ["0", "1", "2"])
            running = asyncio.create_task(consumer.run(handler))
            await held.wait()
            (member,) = await admin.members("cg")
            assert (member.language, member.topics) == ("PYTHON", ("%RETRY%cg", "T"))
            assert [q.lag for q in await admin.lag("cg")] == [0, 3]
            assert len(await admin.members("cg")) == 1
            await consumer.close()
            await running
        (queue,) = await admin.lag("cg", "T")
        assert queue.queue == MessageQueue("T", GROUP, 0)
        assert (queue.committed, queue.end, queue.lag) == (2, 3, 1)
        assert queue.committed_until is not None
        assert datetime.now(UTC) - queue.committed_until < timedelta(minutes=1)
        assert await admin.groups() == ["cg"]
        await admin.delete_group("cg")
        assert await admin.groups() == []


async def test_a_broker_without_a_leader_may_keep_a_deleted_group(
    where: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Admin(where) as admin:
        await admin.delete_group("cg")
        info = await admin._session.cluster_info()
        info.broker_addr_table["away"] = BrokerData(broker_name="away", broker_addrs={1: "h:1"})
        monkeypatch.setattr(admin._session, "cluster_info", AsyncMock(return_value=info))
        with pytest.raises(AdminError, match="no leader: away; the group cg may still exist there"):
            await admin.delete_group("cg")


@pytest.mark.parametrize("connected", [True, False], ids=["with members", "without members"])
async def test_offsets_and_reset(where: str, connected: bool) -> None:
    seen = []
    async with Admin(where) as admin, Producer("pg", where) as producer:
        await admin.create_topic("T", queues=1)
        await producer.send("T", "old")
        stored_ms = wall_ms()
        await until(lambda: wall_ms() > stored_ms + 1)
        between = datetime.now(UTC)
        await producer.send("T", "new")
        queue = MessageQueue("T", GROUP, 0)
        for at, offset in {"earliest": 0, between: 1, "latest": 2, 0: 0}.items():
            assert await admin.offsets("T", at) == {queue: offset}
        async with Consumer("cg", "T", where) as consumer:
            await until(lambda: consumer._member.assignments)
            if connected:
                assert await admin.reset("cg", "T", between) == {queue: 1}
                running = asyncio.create_task(consumer.run(lambda m: seen.append(m.body)))
                await until(lambda: seen == [b"new"])
                running.cancel()
                await asyncio.wait([running])
        if not connected:
            assert await admin.reset("cg", "T", between) == {queue: 1}
            async with Consumer("cg", "T", where) as consumer:
                assert (await anext(aiter(consumer))).body == b"new"


@pytest.mark.thorough
async def test_errors_name_the_next_step(where: str) -> None:
    [port] = free_ports(1)
    async with Admin(f"127.0.0.1:{port}") as admin:
        with pytest.raises(AdminError, match="no name server can be reached"):
            await admin.topics()
    with pytest.raises(ClientClosed, match="is not open"):
        await Admin(where).topics()
    async with Admin(where) as admin:
        await admin.topics()
    with pytest.raises(ClientClosed, match="is not open"):
        await admin.topics()
    async with Admin(where) as admin:
        with pytest.raises(AdminError, match="has no cluster Other"):
            await admin.create_topic("T", cluster="Other")
        with pytest.raises(InvalidArgument):
            await admin.create_topic("no blanks")
        with pytest.raises(InvalidArgument):
            await admin.lag("no blanks")


async def test_groups_are_created_and_changed(where: str) -> None:
    async with Admin(where) as admin:
        await admin.create_group("cg", max_retries=2)
        await admin.create_group("cg")
        assert (await group_settings(admin._session, "cg")).retry_max_times == 2
        with pytest.raises(InvalidArgument, match="max_retries=-1"):
            await admin.create_group("cg", max_retries=-1)


async def test_lag_has_what_waits_for_a_retry(where: str) -> None:
    async with (
        Admin(where) as admin,
        Producer("pg", where) as producer,
        SimpleConsumer("cg", "T", where, start="earliest") as consumer,
    ):
        await admin.create_topic("T", queues=1)
        await producer.send_many("T", ["0", "1", "2"])
        messages = await consumer.receive(2)
        assert [lag.lag for lag in await admin.lag("cg")] == [3]
        await consumer.change_invisible(messages[0], 0, failed=False)

        async def waits() -> bool:
            found = {lag.queue.topic: lag.lag for lag in await admin.lag("cg")}
            return found == {"T": 2, "%RETRY%cg_T": 1}

        await until(waits)
