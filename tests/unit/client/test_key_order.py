"""Ordered consumers: one message of each key at a time, retries in place."""

import asyncio
from collections import defaultdict

import pytest

from ledgermq.base.tasks import cancel_all
from ledgermq.client.consumer.handlers import handler_watch
from ledgermq.client.consumer.pull import member
from ledgermq.client.consumer.pull.queue_locks import QueueLocks
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.remoting.bodies.consumer import LockBatchBody
from ledgermq.remoting.codes import RequestCode
from tests.support import until


def consumer(cluster, **kwargs):
    options = {"start": "earliest", "retry_delay": 0.001} | kwargs
    return Consumer("cg", "T", cluster.nameserver, **options)


@pytest.mark.parametrize(
    ("properties", "options"),
    [
        ({"__SHARDINGKEY": "k{}"}, {"ordered": True}),
        ({"KEYS": "k{} other"}, {"order_by": lambda m: m.key}),
        ({"customer": "{}"}, {"order_by": lambda m: m.properties["customer"]}),
    ],
    ids=["key", "first of keys", "order_by"],
)
async def test_keys_keep_their_order_and_run_side_by_side(cluster, properties, options):
    for i in range(30):
        named = {name: text.format(i % 3) for name, text in properties.items()}
        cluster.put("T", 0, b"%d" % i, **named)
    seen, at_work, most = defaultdict(list), set(), 0

    async def handler(message):
        nonlocal most
        number = int(message.body)
        assert number % 3 not in at_work
        at_work.add(number % 3)
        most = max(most, len(at_work))
        await asyncio.sleep(0.001)
        at_work.discard(number % 3)
        seen[number % 3].append(number)
        if len(seen[number % 3]) in {2, 3}:
            raise ValueError("twice")

    async with consumer(cluster, **options) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: sum(map(len, seen.values())) == 36)
        await c.close()
        await running
    for rest, numbers in seen.items():
        wanted = list(range(rest, 30, 3))
        assert numbers == [wanted[0], wanted[1], wanted[1], *wanted[1:]]
    assert most == 3
    assert cluster.broker.count(RequestCode.CONSUMER_SEND_MSG_BACK) == 0
    assert cluster.group.offsets["cg", "T", 0] == 30


@pytest.mark.parametrize(
    "options", [{"ordered": True}, {"order_by": lambda m: m.properties["no such"]}]
)
async def test_messages_without_a_key_keep_the_order_of_their_queue(cluster, options):
    for i in range(10):
        cluster.put("T", 0, b"%d" % i, KEYS=f"search-{i}")
    seen = []

    async def handler(message):
        await asyncio.sleep(0 if message.queue_offset % 2 else 0.001)
        seen.append(int(message.body))

    async with consumer(cluster, **options) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: len(seen) == 10)
        await c.close()
        await running
    assert seen == list(range(10))


async def test_a_message_that_always_fails_makes_room_for_the_next(cluster):
    cluster.put("T", 0, b"bad", KEYS="k")
    cluster.put("T", 0, b"good", KEYS="k")
    seen = []

    async def handler(message):
        seen.append(message.body)
        if message.body == b"bad":
            raise ValueError

    async with consumer(cluster, ordered=True, max_retries=2) as c:
        running = asyncio.create_task(c.run(handler))
        await until(lambda: b"good" in seen)
        await c.close()
        await running
    assert seen == [b"bad"] * 3 + [b"good"]
    assert cluster.bodies("%DLQ%cg") == [b"bad"]


async def test_a_message_of_a_reset_queue_does_not_block_its_key(cluster):
    for i in range(4):
        cluster.put("T", 0, b"%d" % i, KEYS="k")
    async with consumer(cluster, ordered=True) as c:
        messages = aiter(c)
        assert (await anext(messages)).body == b"0"
        for assignment in c._member.assignments.values():
            if assignment.queue.topic == "T" and assignment.queue.queue_id == 0:
                assignment.reset(2)
        assert (await anext(messages)).body == b"2"
        assert (await anext(messages)).body == b"3"


async def test_a_queue_moves_to_another_member_after_its_last_message(cluster, monkeypatch):
    monkeypatch.setattr(member, "REBALANCE_S", 0.02)
    monkeypatch.setattr(member, "_RELOCK_S", 0.02)
    for queue_id in range(2):
        for i in range(3):
            cluster.put("T", queue_id, b"%d%d" % (queue_id, i))
    seen, go_on = [], asyncio.Event()

    async def first_handler(message):
        seen.append(message.body)
        await go_on.wait()

    async def second_handler(message):
        seen.append(message.body)

    def renewals(moved):
        sent = cluster.broker.requests(RequestCode.LOCK_BATCH_MQ)
        bodies = (LockBatchBody.decode(command.body) for command in sent)
        own = (body for body in bodies if body.client_id == one._member.instance.client_id)
        return sum((q.topic, q.queue_id) == ("T", moved.queue_id) for b in own for q in b.mq_set)

    one, two = (consumer(cluster, ordered=True, drain_timeout=0.01) for _ in range(2))
    async with one:
        running = [asyncio.create_task(one.run(first_handler))]
        await until(lambda: sorted(seen) == [b"00", b"10"])
        running.append(asyncio.create_task(two.run(second_handler)))
        shares = [one._member.assignments, two._member.assignments]
        await until(lambda: sum(q.topic == "T" for q in shares[0]) == 1)
        [moved] = (q for q in one._member._leaving if q.topic == "T")
        before = renewals(moved)
        await until(lambda: renewals(moved) > before + 3)
        assert sum(q.topic == "T" for q in shares[1]) == 0
        go_on.set()
        await until(lambda: len(seen) == 6)
        for c in (one, two):
            await c.close()
        await asyncio.gather(*running)
    for queue_id in (b"0", b"1"):
        assert [b[1:] for b in seen if b[:1] == queue_id] == [b"0", b"1", b"2"]
    assert not cluster.broker.locks


async def test_a_handler_from_before_an_offset_reset_keeps_its_queue(cluster, monkeypatch):
    monkeypatch.setattr(member, "REBALANCE_S", 0.02)
    monkeypatch.setattr(member, "_REBALANCE_RETRY_S", 0.02)
    for queue_id in range(2):
        cluster.put("T", queue_id, b"x")
    seen, go_on = [], asyncio.Event()

    async def slow(message):
        seen.append(message)
        await go_on.wait()

    def holders():
        return [client for queue, client in cluster.broker.locks.items() if queue.topic == "T"]

    async with consumer(cluster, ordered=True, drain_timeout=0.01) as one:
        running = asyncio.create_task(one.run(slow))
        await until(lambda: len(seen) == 2)
        for assignment in one._member.assignments.values():
            assignment.reset(0)
        async with consumer(cluster, ordered=True):
            await until(lambda: sum(q.topic == "T" for q in one._member.assignments) == 1)
            before = cluster.broker.count(RequestCode.LOCK_BATCH_MQ)
            await until(lambda: cluster.broker.count(RequestCode.LOCK_BATCH_MQ) > before + 10)
            assert holders() == [one._member.instance.client_id] * 2
            go_on.set()
            await until(lambda: len(set(holders())) == 2)
    await running


async def test_a_member_restores_forgotten_locks_and_drops_a_lost_queue(cluster, monkeypatch):
    monkeypatch.setattr(member, "REBALANCE_S", 600)
    monkeypatch.setattr(member, "_REBALANCE_RETRY_S", 600)
    monkeypatch.setattr(member, "_RELOCK_S", 0.02)
    async with consumer(cluster, ordered=True) as c:
        for _ in range(3):  # more often than the start causes a rebalance
            cluster.broker.locks.clear()
            await until(lambda: sum(q.topic == "T" for q in cluster.broker.locks) == 2)
        lost = next(q for q in cluster.broker.locks if q.topic == "T")
        cluster.broker.locks[lost] = "another member"
        await until(lambda: sum(q.topic == "T" for q in c._member.assignments) == 1)


async def test_a_hung_handler_times_out_when_its_queue_must_move(cluster, monkeypatch):
    monkeypatch.setattr(handler_watch, "HOLD_UP_S", 0.05)
    monkeypatch.setattr(handler_watch, "_TICK_S", 0.01)
    for queue_id in range(2):
        cluster.put("T", queue_id, b"%d" % queue_id)
    hanging = set()

    async def hang(message):
        hanging.add(message.body)
        try:
            await asyncio.Event().wait()
        finally:
            hanging.remove(message.body)

    one, two = (consumer(cluster, ordered=True, drain_timeout=0.01) for _ in range(2))
    async with one:
        running = asyncio.create_task(one.run(hang))
        await until(lambda: len(hanging) == 2)
        async with two, asyncio.timeout(10):
            async for moved in two:
                assert hanging == {b"0", b"1"} - {moved.body}
                break
    await running


async def test_close_releases_a_lock_whose_response_has_not_arrived(cluster, monkeypatch):
    ask = QueueLocks._ask

    async def without_response(locks, code, queues):
        locked = await ask(locks, code, queues)
        if code == RequestCode.LOCK_BATCH_MQ:
            await asyncio.Event().wait()
        return locked

    monkeypatch.setattr(QueueLocks, "_ask", without_response)
    member = consumer(cluster, ordered=True, timeout=30)
    starting = asyncio.create_task(member.start())
    await until(lambda: cluster.broker.locks)
    await member.close()
    await cancel_all(starting)
    assert not cluster.broker.locks
