"""`SimpleConsumer` with handlers, and with keys in order."""

import asyncio
import sys
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from ledgermq import Admin, Consumer, Hooks, Producer, Reject, Retry, SimpleConsumer, sync, testing
from ledgermq.client.consumer.queue_calls import QueueCalls
from ledgermq.errors import BrokerRefused, InvalidArgument
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.brokers import Brokers


class Shop:
    """Topic T has one queue. The key of a message is the first letter of its body."""

    def __init__(self, where: str, producer: Producer) -> None:
        self.where, self.producer = where, producer
        self.seen: list[str] = []

    async def send(self, text: str) -> None:
        for body in text.split():
            await self.producer.send("T", body, key=body[0])

    def consumer(self, kind=SimpleConsumer, **more):
        return kind("G", "T", self.where, **{"start": "earliest", "ordered": True} | more)

    def see(self, message) -> str:
        self.seen.append(f"{message.body.decode()}#{message.reconsume_times}")
        return self.seen[-1]

    async def saw(self, text: str) -> None:
        """Wait for these deliveries; only those of one key have an order."""
        await until(lambda: len(self.seen) >= len(text.split()))
        assert " ".join(sorted(self.seen, key=lambda seen: seen[0])) == text

    async def dead_letters(self) -> list[tuple[bytes, int, str]]:
        async with Admin(self.where) as admin:
            letters = await until(lambda: admin.dead_letters("G"))  # its route may still be missing
        return [(letter.message.body, letter.attempts, letter.error) for letter in letters]


@asynccontextmanager
async def opened(folder: Path) -> AsyncIterator[Shop]:
    async with Brokers(folder, name_servers=1) as group:
        await group.create_topic("T")
        await until(lambda: group.name_servers[0].server.table.route("T"))
        where = f"127.0.0.1:{group.name_servers[0].port}"
        async with Producer("shop", where, timeout=30) as producer:
            yield Shop(where, producer)


@asynccontextmanager
async def running(consumer: SimpleConsumer, handler) -> AsyncIterator[SimpleConsumer]:
    async with consumer:
        run = asyncio.create_task(consumer.run(handler))
        yield consumer
    await run


async def test_handlers_decide_about_their_message_and_delay_only_its_key(tmp_path: Path) -> None:
    async def handle(message) -> None:
        match shop.see(message):
            case "a1#0":
                raise Retry(delay=0.05)
            case "b1#0":
                raise Reject("no such account")
            case "c1#0" | "c1#1":
                raise ValueError
            case "d1#0":
                raise Retry(delay=600)

    async with opened(tmp_path) as shop:
        await shop.send("d1 d2 a1 b1 c1 a2 b2 c2")
        async with running(shop.consumer(max_retries=1, retry_delay=0), handle) as consumer:
            await shop.saw("a1#0 a1#1 a2#0 b1#0 b2#0 c1#0 c1#1 c2#0 d1#0")
        stats = consumer.stats
        assert (stats.acknowledged, stats.retried, stats.dead_lettered) == (4, 3, 2)
        first, second = sorted(await shop.dead_letters())
        assert (first, second) == ((b"b1", 1, "Reject: no such account"), (b"c1", 2, "ValueError"))


@pytest.mark.thorough
@pytest.mark.parametrize("ordered", [True, False])
async def test_a_lease_lasts_until_the_shutdown_releases_it(tmp_path: Path, ordered: bool) -> None:
    async def hang(message) -> None:
        shop.see(message)
        await asyncio.Event().wait()

    async with opened(tmp_path) as shop, shop.consumer(ordered=ordered) as other:
        await shop.send("a1")
        async with running(shop.consumer(ordered=ordered, lease=1, drain_timeout=0), hang):
            await shop.saw("a1#0")
            assert await other.receive(timeout=2) == []
        assert [m.reconsume_times for m in await other.receive(timeout=20)] == [0]


@pytest.mark.thorough
async def test_a_handler_that_asks_for_more_time_keeps_its_renewals(tmp_path: Path) -> None:
    async def slow(message) -> None:
        await consumer.change_invisible(message, 1, failed=False)
        await asyncio.sleep(1.5)
        shop.see(message)

    async with opened(tmp_path) as shop:
        await shop.send("a1 a2")
        async with running(consumer := shop.consumer(lease=1), slow):
            await shop.saw("a1#0 a2#0")


@pytest.mark.thorough
async def test_hooks_timeouts_and_early_acks(tmp_path: Path) -> None:
    class Watch(Hooks):
        @contextmanager
        def handling(self, group, message):
            shop.see(message)
            yield

    async def handle(message) -> None:
        if message.value == "b1":
            await message.ack()
        if message.value != "b2" and not message.reconsume_times:
            await asyncio.Event().wait()

    options = {"handler_timeout": 0.05, "retry_delay": 0, "deserializer": bytes.decode}
    async with opened(tmp_path) as shop:
        await shop.send("a1 b1 b2")
        async with running(shop.consumer(hooks=[Watch()], **options), handle):
            await shop.saw("a1#0 a1#1 b1#0 b2#0")


@pytest.mark.thorough
async def test_a_shutdown_waits_for_handlers_and_concurrency_holds(tmp_path: Path) -> None:
    async def handle(message) -> None:
        shop.see(message)
        await until(lambda: consumer._runner.work.inbox.ready.is_stopped)

    async with opened(tmp_path) as shop:
        await shop.send("a1 b1 c1")
        async with running(consumer := shop.consumer(concurrency=2), handle):
            await shop.saw("a1#0 b1#0")
        async with shop.consumer() as other:
            assert [message.body for message in await other.receive()] == [b"c1"]


@pytest.mark.thorough
async def test_receive_returns_a_key_in_order_and_dead_letters_what_keeps_failing(tmp_path) -> None:
    async with opened(tmp_path) as shop, shop.consumer(max_retries=1) as consumer:
        await shop.send("a1 a2")
        for _ in range(3):
            messages = await consumer.receive(invisible=0.05)
            [*map(shop.see, messages)]
        await shop.saw("a1#0 a2#0 a1#1 a2#0 a2#0")
        assert await shop.dead_letters() == [(b"a1", 2, "")]


@pytest.mark.thorough
async def test_a_group_in_use_must_be_ordered_by_key(tmp_path: Path) -> None:
    async with opened(tmp_path) as shop:
        async with shop.consumer(ordered=False) as consumer:
            await consumer.receive(timeout=0)
        with pytest.raises(InvalidArgument, match=r"-g G --attributes \+order.by=key"):
            await shop.consumer().start()


@pytest.mark.thorough
async def test_a_consumer_without_ordered_also_frees_a_key_that_keeps_failing(tmp_path) -> None:
    async def handle(message) -> Retry | None:
        return Retry(0) if shop.see(message) < "a2" else None

    async with opened(tmp_path) as shop, shop.consumer():
        await shop.send("a1 a2")
        async with running(shop.consumer(ordered=False, max_retries=1), handle):
            await shop.saw("a1#0 a1#1 a2#0")


@pytest.mark.thorough
async def test_a_refused_dead_letter_delays_only_its_key(tmp_path: Path, monkeypatch) -> None:
    async def refuse(*_args, **_options) -> None:
        raise BrokerRefused("leader", 14, "the disk is full")

    async with opened(tmp_path) as shop, shop.consumer(max_retries=0) as consumer:
        await shop.send("a1")
        (failed,) = await consumer.receive()
        await shop.send("a2 b1")
        await consumer.change_invisible(failed, 0)
        monkeypatch.setattr(QueueCalls, "send_back", refuse)
        assert [message.body for message in await consumer.receive()] == [b"b1"]


@pytest.mark.thorough
async def test_a_shutdown_does_not_release_the_key_of_a_running_thread(tmp_path: Path) -> None:
    def handle(message) -> None:
        shop.see(message)
        may_end.wait(20)

    may_end = threading.Event()
    async with opened(tmp_path) as shop, shop.consumer() as other:
        await shop.send("a1")
        consumer = shop.consumer(sync.SimpleConsumer, drain_timeout=0)
        run = asyncio.create_task(asyncio.to_thread(consumer.run, handle))
        try:
            await shop.saw("a1#0")
            await asyncio.to_thread(consumer.close)
            assert await other.receive(timeout=0) == []
        finally:
            may_end.set()
            await run


@pytest.mark.thorough
async def test_a_group_that_reads_another_topic_keeps_its_attributes(tmp_path: Path) -> None:
    async with opened(tmp_path) as shop, Admin(shop.where) as admin:
        await admin.create_topic("U")
        async with SimpleConsumer("G", "U", shop.where) as consumer:
            await consumer.receive(timeout=0)
        with pytest.raises(InvalidArgument, match="with other attributes"):
            await shop.consumer().start()


@pytest.mark.thorough
async def test_blocking_handlers_run_in_threads_and_may_exit(tmp_path: Path) -> None:
    def handle(message) -> Retry | None:
        if shop.see(message) == "a3#0":
            sys.exit(3)
        return Retry(0) if shop.seen == ["a1#0"] else None

    def run() -> None:
        with pytest.raises(SystemExit):
            shop.consumer(sync.SimpleConsumer, retry_delay=0).run(handle)

    async with opened(tmp_path) as shop:
        await shop.send("a1 a2 a3")
        await asyncio.to_thread(run)
        assert shop.seen[:4] == ["a1#0", "a1#1", "a2#0", "a3#0"]


@pytest.mark.thorough
@pytest.mark.parametrize("kind", [SimpleConsumer, Consumer])
async def test_an_exit_in_the_event_loop_waits_for_no_timeout(tmp_path: Path, kind) -> None:
    def handle(message) -> None:
        if shop.see(message) == "b1#0":
            sys.exit(3)  # the ack of a1 has not started

    async def work() -> None:
        async with shop.consumer(kind, timeout=30, drain_timeout=30) as consumer:
            await consumer.run(handle)

    async with opened(tmp_path) as shop:
        await shop.send("a1 b1")
        async with asyncio.timeout(25):
            await asyncio.to_thread(pytest.raises, SystemExit, asyncio.run, work())


async def test_a_trickle_of_keys_gets_two_pops_and_a_shutdown_withdraws_both(tmp_path) -> None:
    async with opened(tmp_path) as shop, shop.consumer() as other:
        async with running(shop.consumer(), shop.see) as consumer, asyncio.timeout(20):
            while len(consumer._pops._pops) < 2:
                await shop.send("a1 b1 c1")
                await shop.saw("a1#0 b1#0 c1#0")
                shop.seen.clear()
        await shop.send("a2 b2")
        assert [*map(shop.see, await other.receive(timeout=5))] == ["a2#0", "b2#0"]


CRASHING_WORKER = """
import os, sys
from ledgermq import sync

def handle(message):
    os._exit(9 if message.body == b"a1" else 0)

options = dict(start="earliest", ordered=True, lease=0.3, max_retries=1)
sync.SimpleConsumer("G", "T", sys.argv[1], **options).serve(handle)
"""


@pytest.mark.thorough
async def test_a_message_that_crashes_its_worker_becomes_a_dead_letter(tmp_path: Path) -> None:
    async with opened(tmp_path) as shop:
        await shop.send("a1 a2")
        for code in (9, 9, 9, 9, 9, 0):  # three deaths are free, and then it has two attempts
            command = sys.executable, "-c", CRASHING_WORKER, shop.where
            assert await (await asyncio.create_subprocess_exec(*command)).wait() == code
        assert [letter[:2] for letter in await shop.dead_letters()] == [(b"a1", 2)]


@pytest.mark.thorough
async def test_keys_of_a_normal_topic_leave_the_group_usable(tmp_path: Path) -> None:
    async with opened(tmp_path) as shop:
        await shop.send("a")
        with pytest.raises(BrokerRefused, match="no lite topic"):
            await shop.consumer(keys=["a"]).start()
        async with running(shop.consumer(), shop.see):
            await shop.saw("a#0")


@pytest.mark.parametrize("ordered", [False, True])
async def test_only_an_unordered_handler_gets_a_message_from_an_operator(tmp_path, ordered) -> None:
    async with opened(tmp_path) as shop, Admin(shop.where) as admin:
        sent = await shop.producer.send("T", "a1", key="a")
        async with running(shop.consumer(ordered=ordered), shop.see):
            await shop.saw("a1#0")
            [member] = await until(lambda: admin.members("G"))
            words = "-i", sent.offset_msg_id, "-g", "G", "-d", member.client_id, "-n", shop.where
            result = await mqadmin("queryMsgById", *words)
    assert ("replayDeadLetters" in result.err) == ordered
    assert shop.seen == ["a1#0"] * (1 if ordered else 2)


@pytest.mark.parametrize("ordered", [False, True])
async def test_leases_end_with_their_topic(tmp_path: Path, ordered: bool) -> None:
    async with opened(tmp_path) as shop, Admin(shop.where) as admin:
        await shop.send("a1 b1 c1")
        async with shop.consumer(ordered=ordered) as consumer:
            assert await until(lambda: consumer.receive(invisible=3600))
        await admin.delete_topic("T")
        await admin.create_topic("T", queues=1)
        await shop.send("a2 b2")
        assert (await testing.drain(shop.consumer(ordered=ordered), shop.see)).acknowledged == 2
