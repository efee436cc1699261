"""`send_many` puts small messages into batches."""

from collections import Counter

import pytest

from ledgermq import BrokerRefused, InvalidArgument, Message, Producer, SendManyFailed
from ledgermq.client.producer.auto_batch import MAX_BATCH
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import response
from ledgermq.remoting.message import decode_batch

SEND, BATCH = RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE


@pytest.fixture
async def producer(cluster):
    async with Producer("pg", cluster.nameserver) as made:
        yield made


def batch_sizes(cluster):
    """The sizes of the batches that the broker received."""
    return [len(decode_batch(command.body)) for command in cluster.broker.requests(BATCH)]


async def test_short_series_is_not_batched(producer, cluster):
    cluster.topics["T"] = 4
    results = await producer.send_many("T", [b"x"] * 32)
    assert not batch_sizes(cluster)
    assert set(Counter(r.queue for r in results).values()) == {8}


@pytest.mark.parametrize("in_flight", [1, 7, 40, 300, 1024])
@pytest.mark.parametrize("messages", [100, 1500])
async def test_batches_fill_queues_evenly(producer, cluster, messages, in_flight):
    cluster.topics["T"] = 4
    results = await producer.send_many("T", [b"x"] * messages, in_flight=in_flight)
    per_queue = Counter(r.queue for r in results).values()
    assert max(per_queue) - min(per_queue) <= 2 * min(MAX_BATCH, 1 + messages // MAX_BATCH)
    assert max([0, *batch_sizes(cluster)]) <= MAX_BATCH


async def test_long_series_uses_few_requests(producer, cluster):
    await producer.send_many("T", [b"x"] * 10_000)
    assert cluster.broker.count(SEND) + cluster.broker.count(BATCH) < 600
    assert Counter(batch_sizes(cluster)).most_common(1)[0][0] == MAX_BATCH


async def test_batched_messages_have_their_own_id_and_offset(producer, cluster):
    bodies = [b"%d" % i for i in range(500)]
    results = await producer.send_many("T", bodies, tag="A", keys="k")
    assert batch_sizes(cluster)
    assert len({r.msg_id for r in results}) == len({r.offset_msg_id for r in results}) == 500
    assert len({(r.queue, r.queue_offset) for r in results}) == 500


async def test_queue_keeps_the_order_of_the_series(cluster):
    """Also without a connection yet: later messages do not overtake those that wait for it."""
    cluster.topics["T"] = 1
    bodies = [b"%d" % i + b"x" * 5000 * (i % 97 == 0) for i in range(2000)]
    async with Producer("pg", cluster.nameserver, compress=False) as fresh:
        await fresh.send_many("T", bodies)
    assert cluster.bodies("T") == bodies


async def test_large_and_complete_messages_are_not_batched(producer, cluster):
    await producer.send_many("T", [b"x"] * 1000)
    before, batches = cluster.broker.count(SEND), cluster.broker.count(BATCH)
    special = [b"x" * 5000, b"y" * 50_000, Message("T", b"z", delay_level=1), Message("U", b"u")]
    await producer.send_many("T", special * 20)
    assert cluster.broker.count(SEND) == before + 80
    assert cluster.broker.count(BATCH) == batches


@pytest.mark.parametrize("name", ["TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"])
async def test_timed_messages_are_not_batched(producer, cluster, name):
    """Brokers of RocketMQ 5 would ignore the delay of a batched message."""
    await producer.send_many("T", [b"x"] * 200, properties={name: "60"})
    assert cluster.broker.count(SEND) == 200
    assert not batch_sizes(cluster)
    with pytest.raises(InvalidArgument, match="without delay"):
        await producer.send_batch("T", [Message("T", b"x", properties={name: "60"})])


async def test_refused_message_does_not_fail_its_batch(producer, cluster):
    handle = cluster.broker._handlers[SEND]

    def refuse_bad(connection, command):
        if b"bad" in command.body:
            return response(13, "message illegal")
        return handle(connection, command)

    cluster.broker.hooks |= {SEND: refuse_bad, BATCH: refuse_bad}
    bodies = [b"%d" % i for i in range(300)]
    bodies[200] = b"bad"
    with pytest.raises(SendManyFailed, match="1 of 300") as caught:
        await producer.send_many("T", bodies)
    assert isinstance(caught.value.results[200], BrokerRefused)
    stored = sorted(cluster.bodies("T"))
    assert stored == sorted(b for b in bodies if b != b"bad")


@pytest.mark.parametrize("code", [3, 13])
async def test_falls_back_to_single_sends_if_batches_are_refused(producer, cluster, code):
    cluster.broker.refuse(BATCH, code, "not here")
    bodies = [b"%d" % i for i in range(1000)]
    results = await producer.send_many("T", bodies, in_flight=100)
    assert len(results) == 1000
    # The batches in flight at the first refusal.
    assert 1 <= len(batch_sizes(cluster)) < 40
    assert sorted(cluster.bodies("T")) == sorted(bodies)


async def test_other_refusal_fails_every_message_of_the_batch(producer, cluster):
    await producer.send("T", b"x")
    cluster.broker.refuse(BATCH, 215, "too fast")
    with pytest.raises(SendManyFailed) as caught:
        await producer.send_many("T", [b"x"] * 100)
    failed = [r for r in caught.value.results if isinstance(r, BrokerRefused)]
    assert len(failed) == sum(batch_sizes(cluster)) > 0
    assert {e.code for e in failed} == {215}


async def test_the_key_of_a_call_applies_to_messages_without_one(producer):
    queue, messages = (await producer.send("T", b"x", key="k")).queue, [Message("T", b"y")] * 8
    for send in [producer.send_many, producer.send_batch] * 3:
        assert {sent.queue for sent in await send("T", messages, key="k")} == {queue}
    assert messages[0].key == ""
