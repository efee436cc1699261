"""With a real broker: missing libraries, eager tasks, replies, recalls, and a broker's limits."""

import asyncio
import copy
import pickle
import sys
import time
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from ledgermq import (
    Admin,
    BatchHandler,
    BrokerRefused,
    Consumer,
    Hooks,
    MissingLibrary,
    Producer,
    PullConsumer,
    Reader,
    SimpleConsumer,
    sync,
)
from ledgermq.admin.commands.doctor import installations
from tests.integration.broker.health.test_watch import finding
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import send_request

TEXT = b"a line of the report\n" * 300
COMMAND = r"pip install 'ledgermq\[lz4\]'"
FAILING = {"start": "earliest", "max_retries": 1, "retry_delay": 0}


@pytest.fixture
async def where(tmp_path):
    async with Brokers(tmp_path, name_servers=1, consumer_stuck_ms=450) as group:
        await group.create_topic("T")
        yield await group.name_server()


@pytest.fixture
async def without_lz4(where, monkeypatch):
    """Store a body that needs lz4 between two others, and then hide that library."""
    async with Producer("pg", where, compress="lz4") as producer:
        for body in (b"1", TEXT, b"2"):
            await producer.send("T", body, key="k")
    monkeypatch.setitem(sys.modules, "lz4.frame", None)


async def only_dead_letter(where, monkeypatch):
    async with Admin(where) as admin:
        await until(lambda: admin.dead_letters("cg"), what="a dead letter")
        monkeypatch.delitem(sys.modules, "lz4.frame")
        [letter] = await admin.dead_letters("cg")
    assert (letter.message.body, letter.attempts) == (TEXT, 2)
    assert "MissingLibrary" in letter.error
    assert "pip install 'ledgermq[lz4]'" in letter.error


class Errors(Hooks):
    def __init__(self):
        self.seen = []

    @contextmanager
    def handling(self, group, message):
        try:
            yield
        except MissingLibrary as e:
            self.seen.append(e)
            raise


@pytest.mark.traceback("MissingLibrary")
@pytest.mark.parametrize(
    ("ordered", "in_batches"),
    [
        (False, False),
        *(
            pytest.param(*each, marks=pytest.mark.thorough)
            for each in [(False, True), (True, False), (True, True)]
        ),
    ],
)
@pytest.mark.parametrize("kind", [Consumer, SimpleConsumer, sync.Consumer, sync.SimpleConsumer])
async def test_a_handler_gets_no_body_without_its_library(
    where, without_lz4, monkeypatch, kind, ordered, in_batches
):
    seen, hook = [], Errors()
    handler = BatchHandler(seen.extend) if in_batches else seen.append
    consumer = kind("cg", "T", where, ordered=ordered, hooks=[hook], concurrency=2, **FAILING)
    is_async = kind in (Consumer, SimpleConsumer)
    call = (lambda function, *given: function(*given)) if is_async else asyncio.to_thread
    running = asyncio.create_task(call(consumer.run, handler))
    try:
        await only_dead_letter(where, monkeypatch)
        await until(lambda: len(seen) == 2)
    finally:
        await call(consumer.close)
        await running
    assert sorted(message.body for message in seen) == [b"1", b"2"]
    assert len(hook.seen) >= 2


@pytest.mark.traceback("MissingLibrary")
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_loop_goes_on_without_the_message(where, without_lz4, monkeypatch, is_async):
    seen = []

    async def loop():
        async with Consumer("cg", "T", where, ordered=True, **FAILING) as consumer:
            async for message in consumer:
                seen.append(message.body)
                if len(seen) == 2:
                    break

    def blocking_loop():
        with sync.Consumer("cg", "T", where, ordered=True, **FAILING) as consumer:
            for message in consumer:
                seen.append(message.body)
                if len(seen) == 2:
                    break

    await (loop() if is_async else asyncio.to_thread(blocking_loop))
    assert seen == [b"1", b"2"]
    await only_dead_letter(where, monkeypatch)


async def test_the_body_raises_after_receive_poll_and_read(where, without_lz4):
    options = {"start": "earliest", "deserializer": len}
    async with (
        SimpleConsumer("a", "T", where, **options) as simple,
        PullConsumer("b", "T", where, **options) as poller,
        Reader(where) as reader,
    ):
        read = await reader.read((await reader.queues("T"))[0], 0)
        for found in (await simple.receive(), await poller.poll(timeout=60), read.messages):
            first, message, last = found
            assert (first.body, last.body) == (b"1", b"2")
            assert "lz4" in repr(message)
            for one in (message, copy.copy(message), copy.deepcopy(message)):
                for name in ("body", "value"):
                    with pytest.raises(MissingLibrary, match=COMMAND):
                        getattr(one, name)
            with pytest.raises(MissingLibrary):
                _ = pickle.loads(pickle.dumps(message)).body


@pytest.mark.traceback("MissingLibrary")
async def test_doctor_names_the_library(where, without_lz4):
    async with SimpleConsumer("cg", "T", where, **FAILING) as consumer, Admin(where) as admin:
        running = asyncio.create_task(consumer.run(lambda _: None))
        found = await finding(admin, "cg", "missing_library")
    await running
    assert found.evidence.startswith("install lz4 (pip install 'ledgermq[lz4]')")
    assert "this installation lacks lz4" in next(installations.notes({}))


async def test_a_simple_consumer_acknowledges_with_eager_tasks(where):
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    async with Producer("pg", where) as producer, SimpleConsumer("cg", "T", where) as consumer:
        await producer.send_many("T", ["1", "2", "3"])
        running = asyncio.create_task(consumer.run(lambda _: None))
        await until(lambda: running.done() or consumer.stats.acknowledged == 3)
    await running


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_simple_consumer_replies(where, is_async):
    async def reply():
        async with SimpleConsumer("cg", "T", where) as consumer:
            [message] = await consumer.receive(timeout=60)
            return await message.reply(message.body * 2)

    def reply_in_thread():
        with sync.SimpleConsumer("cg", "T", where) as consumer:
            [message] = consumer.receive(timeout=60)
            return message.reply(message.body * 2)

    async with Producer("pg", where) as producer:
        replying = reply() if is_async else asyncio.to_thread(reply_in_thread)
        got, is_confirmed = await asyncio.gather(producer.request("T", "9", timeout=60), replying)
    assert (got.body, is_confirmed) == (b"99", True)


@pytest.mark.parametrize("past", [0, datetime(2020, 1, 1, tzinfo=UTC)])
async def test_a_message_with_a_past_time_was_due_already(where, past):
    async with Producer("pg", where) as producer:
        sent = await producer.send("T", "x", deliver_at=past)
        with pytest.raises(BrokerRefused, match="due already"):
            await producer.recall(sent)


@pytest.mark.parametrize("serializer", [None, str])
async def test_send_many_iterates_once(where, serializer):
    class Rotating(list):
        def __iter__(self):
            self.append(self.pop(0))
            return iter(self[:])

    bodies = Rotating("012")
    async with Producer("pg", where, serializer=serializer) as producer:
        await producer.send_many("T", bodies)
    assert bodies[:] == ["1", "2", "0"]


async def test_a_delay_level_that_the_broker_lacks_is_refused(tmp_path):
    levels = tuple(range(60_000, 80_000, 1000))
    async with Brokers(tmp_path, name_servers=1, message_delay_levels_ms=levels) as group:
        await group.create_topic("T")
        async with Producer("pg", await group.name_server()) as producer:
            await producer.send("T", "x", delay_level=20)
            for _ in range(2):  # the second one finds an open connection
                with pytest.raises(BrokerRefused, match="this broker has 20 levels"):
                    await producer.send("T", "x", delay_level=21)
        of_java = send_request("T", properties="DELAY\x0121\x02")
        of_java.language = "JAVA"
        assert (await group.ask(await group.leader(), of_java)).code == 0


async def test_read_waits_longer_than_a_broker_holds_a_pull(where, monkeypatch):
    monkeypatch.setattr("ledgermq.broker.requests.pull.rules._MAX_SUSPEND_MS", 20)
    async with Reader(where) as reader:
        [queue], begin_s = await reader.queues("T"), time.monotonic()
        assert not (await reader.read(queue, 0, timeout=0.4)).messages
    assert time.monotonic() - begin_s >= 0.39
