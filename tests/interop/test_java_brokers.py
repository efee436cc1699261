"""Python clients that share a connection to a Java broker."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from ledgermq import (
    Admin,
    Consumer,
    MessageExt,
    Producer,
    Retry,
    SimpleConsumer,
    TransactionProducer,
)
from tests.interop.java_peer import RELAXED, JavaLauncher
from tests.support import until
from tests.support.masters import Masters

pytestmark = pytest.mark.interop
WAIT_S = 60


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3", "5.5.0"])
def test_clients_leave_while_others_go_on(jdk: None, tmp_path: Path, version: str) -> None:
    launcher = JavaLauncher(version)
    with Masters(tmp_path, ["broker-a"], extra_conf=RELAXED, launcher=launcher) as broker:
        asyncio.run(use(broker.name_server, has_pops=version > "5"))


async def use(names: str, *, has_pops: bool) -> None:
    async with Admin(names, timeout=WAIT_S) as admin:
        for topic in ("Questions", "Orders", "Jobs"):
            await admin.create_topic(topic)
    async with (
        TransactionProducer("shop", names, timeout=WAIT_S, check=lambda _: True) as shop,
        Consumer("answers", "Questions", names, start="earliest") as answers,
        Consumer("stock", "Orders", names, start="earliest") as stock,
    ):

        async def answer() -> None:
            async for question in answers:
                await question.reply(question.body)

        answering = asyncio.create_task(answer())
        async with Producer("other", names, timeout=WAIT_S) as other:
            assert (await other.request("Questions", "1")).body == b"1"
        # A broker forgets the id of a client when one producer with it leaves.
        assert (await shop.request("Questions", "2")).body == b"2"
        answering.cancel()
        with suppress(KeyError):  # the broker asks for the outcome
            async with shop.begin("Orders", "in doubt"):
                raise KeyError
        if has_pops:
            await pop_after_another_has_closed(names, shop)
            await run_handlers(names, shop)
        async with asyncio.timeout(WAIT_S):
            async for order in stock:
                if order.body == b"in doubt":
                    break


async def pop_after_another_has_closed(names: str, shop: Producer) -> None:
    first, second = (
        SimpleConsumer("mail", "Orders", names, start="latest", timeout=WAIT_S) for _ in range(2)
    )
    async with second:
        async with first:
            receiving = asyncio.create_task(first.receive(timeout=WAIT_S, invisible=3600))
            await asyncio.sleep(1)  # now the broker holds its request
        await asyncio.gather(receiving, return_exceptions=True)
        await shop.send("Orders", "late")
        bodies: set[bytes] = set()
        async with asyncio.timeout(WAIT_S):
            while b"late" not in bodies:  # a check may have committed the open transaction before
                bodies = {message.body for message in await second.receive(timeout=WAIT_S)}


async def run_handlers(names: str, shop: Producer) -> None:
    async def handle(message: MessageExt) -> None:
        seen.append(message.body)
        if message.body == b"slow":
            await asyncio.sleep(8)
        elif not message.reconsume_times:
            raise Retry

    seen: list[bytes] = []
    await shop.send_many("Jobs", ["slow", "fails once"])
    worker = SimpleConsumer("jobs", "Jobs", names, start="earliest", timeout=WAIT_S, lease=6)
    run = asyncio.create_task(worker.run(handle))
    await until(lambda: worker.stats.acknowledged == 2, 2 * WAIT_S)
    await worker.close()
    await run
    assert sorted(seen) == [b"fails once", b"fails once", b"slow"]
