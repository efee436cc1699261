"""Python workers of a consumer group replace each other under load: pull, pop, and pull again."""

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack
from itertools import count

import pytest

from ledgermq import Consumer, SimpleConsumer
from tests.integration.broker.health.test_backlog import Site, site
from tests.support import until
from tests.support.requests import group_request

__all__ = ["site"]

pytestmark = pytest.mark.thorough

KEYS = 12


@pytest.mark.parametrize("is_rolling", [True, False], ids=["rolling", "stop first"])
@pytest.mark.parametrize("ordered", [True, False], ids=["by key", "unordered"])
async def test_each_message_is_handled_once(site: Site, ordered: bool, is_rolling: bool) -> None:
    await site.brokers.create_topic("Accounts", 4)
    settings = group_request("ledger", "+order.by=key" if ordered else "")
    await site.brokers.ask(await site.brokers.leader(), settings)
    sent, handled, numbers = defaultdict(list), defaultdict(list), count()

    async def send(messages: int) -> None:
        for _ in range(messages):
            number = next(numbers)
            sent[key := str(number % KEYS)].append(number)
            await site.producer.send("Accounts", str(number), key=key, timeout=60)
            await asyncio.sleep(0.005)

    async def start(kind) -> tuple[AsyncExitStack, asyncio.Event]:
        async def handle(message) -> None:
            await asyncio.sleep(0.15 if message.key == "0" and ordered else 0.01)
            handled[message.key].append(int(message.body))
            has_worked.set()

        worker, has_worked = await site.stack.enter_async_context(AsyncExitStack()), asyncio.Event()
        consumer = await kind(
            "ledger", "Accounts", site.where, start="earliest", ordered=ordered
        ).start()
        worker.callback(asyncio.create_task(consumer.run(handle)).cancel)
        worker.push_async_callback(consumer.close)
        return worker, has_worked

    old = AsyncExitStack()
    for kind in (Consumer, SimpleConsumer, Consumer):
        if not is_rolling:
            await old.aclose()
        new, has_worked = await start(kind)
        await send(100)
        if ordered and kind is SimpleConsumer:
            # With a backlog, an ordered `Consumer` causes repeats; see the next test.
            await until(lambda: not is_rolling or handled == sent)
        await old.aclose()
        await send(KEYS)
        await until(has_worked.is_set)
        await send(100)
        if kind is Consumer:
            await until(lambda: all(set(handled[key]) == set(sent[key]) for key in sent))
        old = new
    assert {key: found if ordered else sorted(found) for key, found in handled.items()} == sent


@pytest.mark.parametrize("successor", [Consumer, SimpleConsumer])
async def test_an_ordered_consumer_stops_with_a_backlog(site: Site, successor) -> None:
    """Only a successor that pops repeats the messages behind an unfinished one, in order."""
    await site.brokers.create_topic("Accounts", 1)
    await site.brokers.ask(await site.brokers.leader(), group_request("ledger", "+order.by=key"))
    for body in ("a0", "b0", "a1", "b1", "b2", "a2"):
        await site.producer.send("Accounts", body, key=body[0], timeout=60)
    before, after = [], []

    async def hang_at_a1(message) -> None:
        before.append(message.body)
        if message.body == b"a1":
            await asyncio.Event().wait()

    async def start(kind, handle):
        options = {"start": "earliest", "ordered": True, "drain_timeout": 0.1}
        consumer = kind("ledger", "Accounts", site.where, **options)
        await site.stack.enter_async_context(consumer)
        site.stack.callback(asyncio.create_task(consumer.run(handle)).cancel)
        return consumer

    old = await start(Consumer, hang_at_a1)
    await until(lambda: {b"a1", b"b2"} <= set(before))
    await start(successor, lambda message: after.append(message.body))
    await old.close()
    await site.producer.send("Accounts", "b3", key="b")
    await until(lambda: {b"a2", b"b3"} <= set(after))
    repeated = [b"b1", b"b2"] if successor is SimpleConsumer else []
    assert sorted(after, key=lambda body: body[0]) == [b"a1", b"a2", *repeated, b"b3"]
