"""Priorities in the Python client, at a real broker."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq import (
    Admin,
    Consumer,
    InvalidArgument,
    Message,
    Producer,
    SimpleConsumer,
    TransactionProducer,
    sync,
)
from tests.support import until
from tests.support.brokers import Brokers


@pytest.fixture
async def address(tmp_path: Path) -> AsyncIterator[str]:
    """The name server of a broker whose topic Jobs has four levels."""
    async with Brokers(tmp_path, name_servers=1) as group:
        address = await group.name_server()
        async with Admin(address) as admin:
            await admin.create_topic("Jobs", priorities=4)
        yield address


async def test_every_way_to_send_has_a_priority(address: str) -> None:
    def send_blocking() -> None:
        with sync.Producer("P", address) as producer:
            assert producer.send("Jobs", "blocking", priority=9).queue.queue_id == 3

    async with Producer("P", address) as producer:
        await producer.send("Jobs", "none")
        many = await producer.send_many("Jobs", ["many"] * 100, priority=1)
        assert {result.queue.queue_id for result in many} == {1}
        await producer.send_batch("Jobs", ["batch"] * 2, priority=2)
        await producer.send(Message("Jobs", b"message", priority=3))
    await asyncio.to_thread(send_blocking)
    async with SimpleConsumer("G", "Jobs", address, start="earliest") as consumer:
        found = [(m.body, m.priority) for _ in range(4) for m in await consumer.receive()]
    assert found == [
        (b"message", 3),
        (b"blocking", 9),
        *[(b"batch", 2)] * 2,
        *[(b"many", 1)] * 100,
        (b"none", None),
    ]


async def test_transactions_requests_and_oneway_sends_have_a_priority(address: str) -> None:
    async with (
        TransactionProducer("P", address, check=lambda _: True) as producer,
        SimpleConsumer("G", "Jobs", address, start="earliest") as consumer,
    ):
        async with producer.begin("Jobs", "transaction", priority=1):
            await producer.send_oneway("Jobs", "oneway", priority=2)
        asking = asyncio.create_task(producer.request("Jobs", "request", priority=3, timeout=60))
        found = [message for _ in range(3) for message in await consumer.receive(1)]
        asking.cancel()
        await asyncio.wait([asking])
    assert {m.body: m.queue_id for m in found} == {b"transaction": 1, b"oneway": 2, b"request": 3}


async def test_messages_of_removed_levels_are_still_delivered(address: str) -> None:
    async with Admin(address) as admin, Producer("P", address) as producer:
        await producer.send("Jobs", "waiting", priority=3)
        await admin.create_topic("Jobs", priorities=2)
        assert (await producer.send("Jobs", "new", priority=3)).queue.queue_id == 1
    async with SimpleConsumer("G", "Jobs", address, start="earliest") as consumer:
        assert [message.body for message in await consumer.receive()] == [b"waiting", b"new"]


async def test_invalid_priorities_are_rejected_before_the_send(address: str) -> None:
    mixed = ["a", Message("Jobs", b"b", priority=1)]
    async with Producer("P", address) as producer, Admin(address) as admin:
        for call, says in (
            (producer.send("Jobs", "x", priority=-1), "priority=-1"),
            (producer.send("Jobs", "x", priority=1 << 31), "Give 0 to"),
            (producer.send("Jobs", "x", priority="9"), "a priority of type str"),
            (producer.send("Jobs", "x", priority=1, key="k"), "a key and a priority"),
            (producer.send(Message("Jobs", b"x"), priority=0), "Set them on the Message"),
            (producer.send_many("Jobs", ["x"], priority=True), "a priority of type bool"),
            (producer.send_batch("Jobs", mixed), "several priorities"),
            (producer.send_batch("Jobs", mixed[1:], priority=2), "several priorities"),
            (admin.create_topic("Jobs", priorities=0), "priorities=0"),
            (admin.create_topic("Jobs", priorities=True), "the number of levels"),
            (admin.create_topic("Jobs", priorities=4, queues=2), "omit queues"),
        ):
            with pytest.raises(InvalidArgument, match=says):
                await call
        assert set((await admin.offsets("Jobs")).values()) == {0}


async def test_dead_letter_returns_to_its_level(address: str) -> None:
    async with (
        Admin(address) as admin,
        Producer("P", address) as producer,
        SimpleConsumer("G", "Jobs", address, start="earliest") as consumer,
    ):
        await admin.create_group("G", max_retries=0)
        await producer.send("Jobs", "dead", priority=2)
        await consumer.change_invisible((await consumer.receive())[0], 0)
        async with asyncio.timeout(60):
            while not (letters := await admin.dead_letters("G")):  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        for priority in (1, 3):
            await producer.send("Jobs", str(priority), priority=priority)
        await admin.redeliver(letters)
        assert [message.body for message in await consumer.receive()] == [b"3", b"dead", b"1"]


async def test_consumer_that_pulls_warns_once(address: str, caplog) -> None:
    received: list[object] = []

    async def handle(message: object) -> None:
        received.append(message)

    async with Admin(address) as admin, Producer("P", address) as producer:
        await admin.create_topic("Pulled", priorities=2)
        for priority in range(2):
            await producer.send("Pulled", "x", priority=priority)
    async with Consumer("G", "Pulled", address, start="earliest") as consumer:
        running = asyncio.create_task(consumer.run(handle))
        await until(lambda: len(received) == 2, what="both messages")
    await running
    assert caplog.text.count("topic Pulled has messages with priorities") == 1
