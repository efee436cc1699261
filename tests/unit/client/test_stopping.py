"""A consumer that stops: finished messages are not delivered again, others are given back."""

import asyncio

import pytest

from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.remoting.codes import RequestCode
from tests.support import until

BACK = RequestCode.CONSUMER_SEND_MSG_BACK


def consumer(cluster, **kwargs):
    return Consumer("cg", "T", cluster.nameserver, **({"start": "earliest"} | kwargs))


def fill(cluster, count):
    for i in range(count):
        cluster.put("T", 0, b"%d" % i)


def committed(cluster):
    return cluster.group.offsets.get(("cg", "T", 0))


async def remaining(cluster, count):
    """Start the next worker; return what it gets: bodies and failures so far."""
    seen = []
    async with consumer(cluster) as c:
        running = asyncio.create_task(c.run(lambda m: seen.append((m.body, m.reconsume_times))))
        await until(lambda: len(seen) >= count)
        await until(lambda: committed(cluster) == len(cluster.group.records["T", 0]))
        running.cancel()
        await asyncio.wait([running])
    return sorted(seen)


@pytest.mark.parametrize("how", ["close", "cancel", "close in another loop"])
async def test_messages_under_way_are_finished(cluster, how):
    fill(cluster, 30)
    done, go_on = [], asyncio.Event()

    async def handler(message):
        await go_on.wait()
        done.append(message.body)

    async def loop(c):
        async for message in c:
            await handler(message)

    async with consumer(cluster, concurrency=10) as c:
        if how == "close in another loop":
            tasks = [asyncio.create_task(loop(c)) for _ in range(10)]
        else:
            tasks = [asyncio.create_task(c.run(handler))]
        await until(lambda: c.stats.in_progress == 10)
        if how == "cancel":
            tasks[0].cancel()
            stopping = asyncio.gather(*tasks, return_exceptions=True)
        else:
            stopping = asyncio.create_task(c.close())
        await asyncio.sleep(0)
        go_on.set()
        await stopping
        await asyncio.wait(tasks)
    assert len(done) == committed(cluster) == 10
    assert cluster.broker.count(BACK) == 0
    assert len(await remaining(cluster, 20)) == 20


@pytest.mark.parametrize("how", ["run", "loops"])
async def test_a_slow_handler_holds_back_only_its_own_message(cluster, how):
    """All later messages are finished when the worker stops; only the slow one comes again."""
    fill(cluster, 200)
    done = []

    async def handler(message):
        if message.body == b"3":
            await asyncio.Event().wait()
        done.append(message.body)

    async def loop(c):
        async for message in c:
            await handler(message)

    async with consumer(cluster, drain_timeout=0.01, max_retries=0) as c:
        work = [c.run(handler)] if how == "run" else [loop(c), loop(c)]
        tasks = [asyncio.create_task(w) for w in work]
        await until(lambda: len(done) == 199)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    assert committed(cluster) == 200
    assert await remaining(cluster, 1) == [(b"3", 0)]


@pytest.mark.parametrize("problem", ["refused", "no retries"])
async def test_nothing_is_lost_if_the_broker_does_not_take_a_message_back(cluster, problem):
    fill(cluster, 3)
    seen = []

    async def handler(message):
        seen.append(message.body)
        if message.body == b"1":
            await asyncio.Event().wait()

    async with consumer(cluster, drain_timeout=0) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: len(seen) == 3)
        if problem == "refused":
            cluster.broker.refuse(BACK, 1, "store is broken")
        else:  # the broker would drop the message
            cluster.topics["%RETRY%cg"] = 0
            await c._member.instance.routes.refresh("%RETRY%cg")
        await c.close()
        await running
    assert committed(cluster) == 1


async def test_an_ordered_consumer_commits_up_to_the_unfinished_message(cluster):
    for i in range(3):
        cluster.put("T", 0, b"%d" % i, **{"__SHARDINGKEY": f"k{i}"})
    seen = []

    async def handler(message):
        seen.append(message.body)
        if message.body == b"1":
            await asyncio.Event().wait()

    async with consumer(cluster, ordered=True, drain_timeout=0) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: len(seen) == 3)
        await c.close()
        await running
    assert committed(cluster) == 1
    assert cluster.broker.count(BACK) == 0


async def test_a_handler_can_close_its_consumer(cluster):
    fill(cluster, 5)
    seen = []

    async def handler(message):
        seen.append(message.body)
        if len(seen) == 3:
            await c.close()

    c = consumer(cluster, concurrency=1, drain_timeout=60)
    async with asyncio.timeout(10):
        await c.run(handler)
    assert committed(cluster) == 2


async def test_a_second_cancellation_ends_the_wait(cluster):
    fill(cluster, 1)
    begun = asyncio.Event()

    async def handler(message):
        begun.set()
        await asyncio.Event().wait()

    async with consumer(cluster, drain_timeout=60) as c:
        running = asyncio.create_task(c.run(handler))
        await begun.wait()
        for _ in range(2):
            running.cancel()
            await asyncio.sleep(0.01)
        async with asyncio.timeout(10):
            await asyncio.wait([running])
    assert running.cancelled()


async def test_a_second_close_does_not_interrupt_the_first(cluster):
    fill(cluster, 3)

    async def handler(message):
        if message.body == b"0":
            await asyncio.Event().wait()

    async with consumer(cluster, drain_timeout=0) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: c.stats.acknowledged == 2)
        await asyncio.gather(c.close(), c.close())
        assert committed(cluster) == 3
        await running
