"""The handlers of `SimpleConsumer` and their leases; tests/chaos/workers has real processes."""

import asyncio
import threading
from contextvars import ContextVar
from pathlib import Path

import pytest

from ledgermq import SimpleConsumer, sync
from ledgermq.client.consumer.pop import admission, pops
from tests.integration.broker.health.test_backlog import Site, site
from tests.support import until

from .test_ordered_workers import opened, running

__all__ = ["site"]


async def test_a_tag_with_the_hash_of_a_subscribed_one_leaves_no_lag(site: Site) -> None:
    async def has_no_lag() -> bool:
        return not any(queue.lag for queue in await site.admin.lag("jobs"))

    for tag in "Aa", "BB":
        await site.producer.send("Orders", tag, tag=tag, key="k")
    async with SimpleConsumer("jobs", {"Orders": "BB"}, site.where, start="earliest") as consumer:
        (message,) = await until(consumer.receive)
        assert message.body == b"BB"
        await consumer.ack(message)
        await until(has_no_lag)


async def test_a_retry_with_such_a_tag_returns_to_the_member_that_wants_it(site: Site) -> None:
    await site.producer.send("Orders", "1", tag="Aa")
    async with SimpleConsumer("jobs", {"Orders": "Aa"}, site.where, start="earliest") as consumer:
        await consumer.change_invisible(*await until(consumer.receive), 0)
        async with SimpleConsumer("jobs", {"Orders": "BB"}, site.where) as other:
            assert not await other.receive(timeout=0.5, invisible=1)
        assert [message.body for message in await until(consumer.receive, 20)] == [b"1"]


async def test_a_close_releases_the_response_of_its_last_pop(tmp_path: Path) -> None:
    async with opened(tmp_path) as shop:
        for iterations, key in enumerate(keys := "abcdefghijkl"):
            async with running(shop.consumer(lease=600), shop.see) as consumer:
                await until(lambda: consumer._pops._pops)
                sending = asyncio.create_task(shop.send(key))
                for _ in range(iterations):
                    await asyncio.sleep(0)
            await sending
        async with running(shop.consumer(), shop.see):
            await shop.saw(" ".join(f"{key}#0" for key in keys))


@pytest.mark.parametrize("hangs", [False, pytest.param(True, marks=pytest.mark.thorough)])
async def test_suspects_run_alone(tmp_path: Path, monkeypatch, hangs: bool) -> None:
    async def handle(message) -> None:
        held[message.key] = {one.message.key for one in inbox.leases._renewals}
        await asyncio.sleep(600 if hangs and message.key == "a" else 0.02)

    def expiries_of(properties) -> int:
        return 2 * (pops.order_key(properties) in "xy")

    held: dict[str, set[str]] = {}
    monkeypatch.setattr(pops, "expiries_of", expiries_of)
    monkeypatch.setattr(admission, "PATIENCE_S", 2 if hangs else 60)
    async with opened(tmp_path) as shop:
        await shop.send("a b x y c")
        consumer = shop.consumer(concurrency=2, drain_timeout=0)
        inbox = consumer._runner.work.inbox
        async with running(consumer, handle):
            await until(lambda: len(held) == 5)
    for suspect in "xy":
        assert held[suspect] == ({suspect, "a"} if hangs else {suspect})


@pytest.mark.thorough
async def test_no_handler_starts_on_a_lease_that_a_blocking_call_has_outlasted(tmp_path, caplog):
    def handle(message) -> None:
        shop.see(message)
        is_taken.wait(20)

    async def work() -> None:
        async with running(shop.consumer(lease=1), handle):
            await until(lambda: "c#0" in shop.seen)

    is_taken = threading.Event()
    async with opened(tmp_path) as shop, shop.consumer() as other:
        await shop.send("a b")
        working = asyncio.create_task(asyncio.to_thread(asyncio.run, work()))
        await shop.saw("a#0")
        taken = await other.receive()
        is_taken.set()
        await shop.send("c")
        await working
    assert (len(taken), shop.seen) == (2, ["a#0", "c#0"])
    assert "has blocked the event loop for" in caplog.text


@pytest.mark.thorough
async def test_a_cancelled_handler_keeps_its_key_while_it_cleans_up(tmp_path: Path) -> None:
    async def handle(message) -> None:
        try:
            shop.see(message)
            await asyncio.Event().wait()
        finally:
            stolen.append(await other.receive(timeout=3))

    stolen: list[object] = []
    async with opened(tmp_path) as shop, shop.consumer() as other:
        await shop.send("a")
        async with running(shop.consumer(lease=1, timeout=1, drain_timeout=0), handle):
            await shop.saw("a#0")
        assert stolen == [[]]
        assert [message.reconsume_times for message in await other.receive(timeout=0)] == [0]


@pytest.mark.thorough
@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize("kind", [SimpleConsumer, sync.SimpleConsumer])
async def test_a_handler_has_its_own_context_and_may_close(tmp_path, kind, ordered) -> None:
    def handle(message):
        found.append(user.get(None))
        user.set(message.key)
        return consumer.close() if len(found) == 2 else None

    user, found = ContextVar[str]("user"), list[str | None]()
    async with opened(tmp_path) as shop:
        await shop.send("a b")
        consumer = shop.consumer(kind, ordered=ordered, concurrency=1, drain_timeout=600)
        is_async = kind is SimpleConsumer
        await (consumer.run(handle) if is_async else asyncio.to_thread(consumer.run, handle))
    assert (found, consumer.stats.acknowledged) == ([None, None], 2)


@pytest.mark.thorough
async def test_a_failed_task_group_is_a_failure_of_its_message(tmp_path: Path) -> None:
    async def fail() -> None:
        raise ValueError

    async def handle(message) -> None:
        if shop.see(message) == "a#0":
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(fail())

    async with opened(tmp_path) as shop:
        await shop.send("a")
        async with running(shop.consumer(concurrency=1, retry_delay=0), handle):
            await shop.saw("a#0 a#1")
