"""The client's features with real brokers, all in this process."""

import asyncio
import copy
import pickle
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import CallerError
from ledgermq.broker.state import order_locks
from ledgermq.client.admin.session import Session
from ledgermq.client.consumer.pull_consumer import PullConsumer
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.decisions import Retry
from ledgermq.client.errors import AdminError, BrokerRefused, InvalidArgument, NoReply
from ledgermq.client.producer.producer import Producer
from ledgermq.remoting.bodies.consumer import ConsumeMessageDirectlyResult
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.client import ConsumeMessageDirectlyRequest
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.message.compression import Compression
from tests.support import until
from tests.support.brokers import Brokers


@pytest.fixture
async def brokers(tmp_path: Path) -> AsyncIterator[Brokers]:
    """A group of one node and its name server."""
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.name_server()
        yield group


def nameserver(group: Brokers) -> str:
    return f"127.0.0.1:{group.name_servers[0].port}"


async def taken(consumer: Consumer, count: int) -> list[bytes]:
    """Take messages; return their sorted bodies."""
    bodies = []
    async with asyncio.timeout(10):
        async for message in consumer:
            bodies.append(message.body)
            if len(bodies) == count:
                break
    return sorted(bodies)


async def test_sql_filter(brokers: Brokers) -> None:
    await brokers.create_topic("T", 2)
    where = nameserver(brokers)
    async with Producer("pg", where) as producer:
        for price in range(10):
            await producer.send("T", b"%d" % price, properties={"price": str(price)})
        filters = {"start": "earliest", "sql": "price BETWEEN 3 AND 5"}
        async with Consumer("cg", "T", where, **filters) as consumer:
            assert await taken(consumer, 3) == [b"3", b"4", b"5"]
            await producer.send("T", b"late", properties={"price": "4"})
            assert await taken(consumer, 1) == [b"late"]
        async with PullConsumer("pull", "T", where, **filters) as puller:
            polled: list[bytes] = []
            while len(polled) < 4:
                polled += [m.body for m in await puller.poll()]
            assert sorted(polled) == [b"3", b"4", b"5", b"late"]
            queues = await puller.queues("T")
            pulled = [await puller.read(queue, 0, sql="price = 9") for queue in queues]
            assert [m.body for p in pulled for m in p.messages] == [b"9"]


async def test_invalid_sql_filter_is_refused_at_the_start(brokers: Brokers) -> None:
    await brokers.create_topic("T")
    async with Producer("pg", nameserver(brokers)) as producer:
        await producer.queues("T")  # waits for the route
    consumer = Consumer("cg", "T", nameserver(brokers), sql="price >")
    with pytest.raises(BrokerRefused, match="at its end: expected a property"):
        await consumer.start()


async def test_seek(brokers: Brokers) -> None:
    await brokers.create_topic("T", 2)
    where = nameserver(brokers)
    async with Producer("pg", where) as producer, Consumer("cg", "T", where) as consumer:
        sent = [b"%d" % i for i in range(6)]
        await producer.send_many("T", sent)
        for _ in range(2):
            await consumer.seek("earliest")  # the first time perhaps before it has its queues
            assert await taken(consumer, 6) == sent
        await consumer.seek(0)
        await consumer.seek("latest")
        await producer.send("T", "new")
        assert await taken(consumer, 1) == [b"new"]


async def test_seek_moves_all_members_of_the_group(brokers: Brokers) -> None:
    await brokers.create_topic("T", 2)
    where = nameserver(brokers)
    async with (
        Producer("pg", where) as producer,
        PullConsumer("cg", "T", where) as first,
        PullConsumer("cg", "T", where) as second,
    ):
        both = (first, second)
        await until(lambda: all(len(c.assigned()) == 1 for c in both), what="a queue for each")
        sent = [b"%d" % i for i in range(6)]
        await producer.send_many("T", sent)
        for _ in range(2):
            await first.seek(datetime.now(UTC) - timedelta(hours=1))
            polled: list[bytes] = []
            while len(polled) < 6:
                polled += [m.body for c in both for m in await c.poll(timeout=0.1)]
            assert sorted(polled) == sent


async def test_a_replay_is_committed_at_the_same_offset_as_before(brokers: Brokers) -> None:
    await brokers.create_topic("T", 1)
    where = nameserver(brokers)
    async with Producer("pg", where) as producer:
        await producer.send("T", "x")
    async with PullConsumer("cg", "T", where, start="earliest") as consumer:
        for _ in range(2):
            assert await consumer.poll(timeout=10)
            await consumer.commit()
            assert await consumer.committed(*consumer.assigned()) == 1
            await consumer.seek("earliest")


async def test_request_and_reply(brokers: Brokers) -> None:
    await brokers.create_topic("T")
    where = nameserver(brokers)
    arrived = []

    async def answer(message: MessageExt) -> None:
        arrived.append(await message.reply(message.body * 1000))

    async with Consumer("cg", "T", where, start="earliest") as consumer:
        serving = asyncio.create_task(consumer.run(answer))
        async with Producer("pg", where) as producer:
            replies = await asyncio.gather(*(producer.request("T", b"%d" % i) for i in range(20)))
            assert [r.body for r in replies] == [b"%d" % i * 1000 for i in range(20)]
            assert all(arrived)
        serving.cancel()


async def test_request_without_a_reply_in_time(brokers: Brokers) -> None:
    await brokers.create_topic("T")
    where = nameserver(brokers)
    async with Producer("pg", where) as producer:
        with pytest.raises(NoReply, match="topic T within 1000 ms"):
            await producer.request("T", b"?", timeout=1)
        await producer.send("T", b"no request")
        async with Consumer("cg", "T", where, start="earliest") as consumer:
            messages = aiter(consumer)
            assert await (await anext(messages)).reply("late") is False
            with pytest.raises(InvalidArgument, match="is no request"):
                await (await anext(messages)).reply("!")


async def test_request_and_reply_without_asyncio(brokers: Brokers) -> None:
    await brokers.create_topic("T")
    where = nameserver(brokers)

    def serve() -> MessageExt:
        with sync.Consumer("cg", "T", where, start="earliest") as consumer:
            for message in consumer:
                assert message.reply("!") is True
                return message
        raise AssertionError

    def ask() -> bytes:
        with sync.Producer("pg", where) as producer:
            return producer.request("T", "?", timeout=10).body

    message, reply = await asyncio.gather(asyncio.to_thread(serve), asyncio.to_thread(ask))
    assert reply == b"!"
    for copied in (copy.deepcopy(message), pickle.loads(pickle.dumps(message))):
        assert copied == message
        with pytest.raises(CallerError, match="only a message that a consumer has received"):
            copied.reply("!")


@pytest.mark.parametrize(("kind", "bits"), [("zlib", 0x300), ("lz4", 0x100), ("zstd", 0x200)])
async def test_compressed_messages(brokers: Brokers, kind: Compression, bits: int) -> None:
    await brokers.create_topic("T")
    where = nameserver(brokers)
    async with (
        Producer("pg", where, compress=kind) as producer,
        Consumer("cg", "T", where, start="earliest") as consumer,
    ):
        await producer.send("T", b"long" * 50_000)
        message = await anext(aiter(consumer))
    assert message.body == b"long" * 50_000
    assert message.sys_flag == bits | 1
    assert message.store_size < 5000


async def test_stopped_worker_returns_only_unfinished_messages(brokers: Brokers) -> None:
    await brokers.create_topic("T")
    where, seen = nameserver(brokers), []

    async def handler(message: MessageExt) -> None:
        if message.body == b"1":
            await asyncio.Event().wait()
        seen.append(message.body)

    async with Producer("pg", where) as producer:
        await producer.send_many("T", ["0", "1", "2", "3"])
    for _ in range(2):  # the second worker stops too; that is no failure either
        async with Consumer(
            "cg", "T", where, start="earliest", drain_timeout=0, max_retries=0
        ) as consumer:
            running = asyncio.create_task(consumer.run(handler))
            await until(lambda: len(seen) == 3 and consumer.stats.in_progress == 1)
            await consumer.close()
            await running
    async with Consumer("cg", "T", where) as consumer:
        message = await anext(aiter(consumer))
        assert (message.topic, message.body, message.reconsume_times) == ("T", b"1", 0)


async def test_ordered_consumers_of_a_group_take_turns(brokers: Brokers) -> None:
    await brokers.create_topic("T", 2)
    where, seen = nameserver(brokers), []

    async def handler(message: MessageExt) -> None:
        seen.append(message.body)

    async with Producer("pg", where) as producer:
        for i in range(8):
            await producer.send("T", b"%d" % i, keys=f"k{i % 4}")
    for i in range(2):  # the first one must let go of its locks
        async with Consumer("cg", "T", where, start="earliest", ordered=True) as consumer:
            running = asyncio.create_task(consumer.run(handler))
            async with Producer("pg", where) as producer:
                await producer.send("T", "new")
            await until(lambda i=i: len(seen) == 9 + i)
            running.cancel()
            await asyncio.wait([running])


async def test_queues_of_a_topic_that_was_just_created(brokers: Brokers) -> None:
    async with Producer("pg", nameserver(brokers)) as producer:
        for i in range(20):
            result = await producer.send(f"New{i}", "x")
            assert result.queue in await producer.queues(f"New{i}")


@pytest.mark.parametrize("start", ["latest", "earliest", "between"])
async def test_start_of_a_new_group_in_a_young_topic(brokers: Brokers, start: str) -> None:
    await brokers.create_topic("T")
    where, seen = nameserver(brokers), []
    async with Producer("pg", where) as producer:
        await producer.send("T", "old")
        stored_ms = wall_ms()
        await until(lambda: wall_ms() > stored_ms + 1)
        between = datetime.now(UTC)
        await producer.send("T", "new")
        begin = between if start == "between" else start
        async with Consumer("cg", "T", where, start=begin) as consumer:
            await producer.send("T", "last")
            async for message in consumer:
                seen.append(message.body)
                if message.body == b"last":
                    break
    wanted = [b"old", b"new", b"last"]
    assert seen == wanted[{"earliest": 0, "between": 1, "latest": 2}[start] :]


async def test_the_queues_of_a_killed_ordered_consumer_are_taken_over(
    brokers: Brokers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(order_locks, "GONE_MS", 100)
    await brokers.create_topic("T")
    where = nameserver(brokers)
    async with Producer("pg", where) as producer:
        await producer.send("T", "x")
    killed = await Consumer("cg", "T", where, start="earliest", ordered=True).start()
    assert (await anext(aiter(killed))).body == b"x"
    await killed._member.instance.close()  # without the release of its locks
    async with Consumer("cg", "T", where, start="earliest", ordered=True) as consumer:
        assert (await anext(aiter(consumer))).body == b"x"


async def test_the_broker_keeps_a_message_for_a_long_retry(tmp_path: Path) -> None:
    levels = (60_000,) * 4 + (100,) + (60_000,) * 13
    async with Brokers(tmp_path, name_servers=1, message_delay_levels_ms=levels) as group:
        await group.create_topic("T")
        where, seen = nameserver(group), []

        async def handler(message: MessageExt) -> None:
            seen.append(message.reconsume_times)
            if not message.reconsume_times:
                raise Retry(delay=45)

        async with Producer("pg", where) as producer, Consumer("cg", "T", where) as consumer:
            running = asyncio.create_task(consumer.run(handler))
            await producer.send("T", "x")
            await until(lambda: seen == [0, 1])
            running.cancel()
            await asyncio.wait([running])


async def test_an_operator_gives_a_message_to_a_consumer(brokers: Brokers) -> None:
    """RocketMQ's dashboard and ours do so; the group's offsets stay as they are."""
    await brokers.create_topic("T", 1)
    where, received = nameserver(brokers), list[object]()

    def handle(message: MessageExt) -> None:
        received.append(message.value)
        if len(received) == 2:
            raise Retry
        if len(received) == 3:
            raise ValueError("no number")

    async with (
        Producer("pg", where) as producer,
        Session([where]) as session,
        Consumer("cg", "T", where, deserializer=int) as consumer,
    ):
        sent = await producer.send("T", "42")
        address = (await session.route("T")).broker_datas[0].broker_addrs[0]
        client_id = consumer._member.instance.client_id
        header = ConsumeMessageDirectlyRequest(
            consumer_group="cg", client_id=client_id, msg_id=sent.offset_msg_id
        )

        async def give() -> ConsumeMessageDirectlyResult:
            answer = await session.call_broker(
                address, RequestCode.CONSUME_MESSAGE_DIRECTLY, header
            )
            return ConsumeMessageDirectlyResult.decode(answer.body)

        with pytest.raises(AdminError, match="reads messages in a loop"):
            await give()
        running = asyncio.create_task(consumer.run(handle))
        await until(lambda: received, what="the message as usual")
        outcomes = [await give() for _ in range(3)]
        running.cancel()
    assert received == [42] * 4
    results = [(o.consume_result, o.remark) for o in outcomes]
    assert results == [
        ("CR_LATER", "Retry('deliver the message again')"),
        ("CR_THROW_EXCEPTION", "ValueError('no number')"),
        ("CR_SUCCESS", None),
    ]
