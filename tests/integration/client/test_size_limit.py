"""A body that fits `maxMessageSize` with zlib's level 5 is stored, whichever way it is sent."""

import asyncio
import zlib

import pytest

from bench.bodies import orders
from ledgermq import BrokerRefused, Consumer, Producer, Reader, TransactionProducer, sync
from ledgermq.remoting.message import compress_body
from tests.support import until
from tests.support.brokers import ALONE, Brokers

pytest.importorskip("isal")

BODY = orders(100_000)
LIMIT = len(zlib.compress(BODY, 5))


@pytest.fixture
async def names(tmp_path):
    assert len(compress_body(BODY, fast=True)[0]) > LIMIT
    async with Brokers(tmp_path, name_servers=1, max_message_size=LIMIT, **ALONE) as group:
        address = await group.name_server()
        await group.create_topic("T", 1)
        yield address


async def stored(names, count):
    async def read():
        found = (await reader.read(queue, 0)).messages
        return len(found) >= count and [message.body for message in found]

    async with Reader(names) as reader:
        (queue,) = await reader.queues("T")
        return await until(read, 10)


async def test_each_kind_of_send_stores_the_body(names):
    def send_blocking():
        with sync.Producer("blocking", names) as blocking:
            for _ in range(2):  # the second send runs in this thread
                blocking.send("T", BODY)

    async with TransactionProducer("p", names, check=bool) as producer:
        await producer.send("T", BODY)
        await producer.send_many("T", [BODY])
        assert producer.stats.retries == 2  # both were first sent with the fast compression
        await producer.send_oneway("T", BODY)
        async with producer.begin("T", BODY):
            pass
        await asyncio.to_thread(send_blocking)
        assert await stored(names, 6) == [BODY] * 6


async def test_no_send_overtakes_a_body_at_the_limit(names):
    bodies = [BODY, b"next"]
    async with Producer("p", names) as producer:
        (queue,) = await producer.queues("T")
        await producer.send_many("T", bodies, key="k")
        for options in {"key": "k"}, {"queue": queue}:
            await asyncio.gather(*(producer.send("T", body, **options) for body in bodies))
    assert await stored(names, 6) == bodies * 3


async def test_reply_at_the_limit_arrives(names):
    async with Producer("p", names) as producer, Consumer("c", "T", names, start="earliest") as c:
        asking = asyncio.create_task(producer.request("T", "?", timeout=10))
        assert await (await anext(aiter(c))).reply(BODY)
        assert (await asking).body == BODY


async def test_body_over_the_limit_is_rejected_with_its_smallest_size(names):
    body = orders(101_000)
    text = f"body of {len(zlib.compress(body, 5))} bytes is over maxMessageSize"
    async with Producer("p", names) as producer:
        with pytest.raises(BrokerRefused, match=text) as refused:
            await producer.send("T", body)
    assert not refused.value.maybe_stored
