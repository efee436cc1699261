"""Network faults in pytest. This file uses only public names, so you can copy it."""

import time

import pytest

from ledgermq import ClientError, Producer, sync, testing

pytestmark = pytest.mark.slow


def test_orders_survive_a_partition(ledgermq_chaos_cluster):
    cluster = ledgermq_chaos_cluster
    with sync.Producer("shop", timeout=20) as producer:
        producer.send("Orders", "order 1")
        old_leader = cluster.leader()
        with cluster.partition(old_leader):
            producer.send("Orders", "order 2")
            assert cluster.leader() != old_leader
    bodies = set()
    consumer = sync.SimpleConsumer("stock", "Orders")
    testing.drain(consumer, lambda message: bodies.add(message.body))
    assert bodies == {b"order 1", b"order 2"}


@pytest.mark.asyncio
async def test_a_send_waits_for_a_follower(ledgermq_chaos_cluster):
    async with Producer("shop") as producer:
        await producer.send("Orders", "order 1")
        async with ledgermq_chaos_cluster.latency("leader", ms=100):
            begun = time.monotonic()
            await producer.send("Orders", "order 2")
            assert time.monotonic() - begun >= 0.2  # to a follower, and back


def test_a_send_fails_without_a_network(ledgermq_chaos_cluster):
    links = ledgermq_chaos_cluster.links
    with sync.Producer("shop") as producer:
        producer.send("Orders", "order 1")
        for name in links:
            if name.startswith("clients-"):
                links[name].disable()  # a Proxy of toxiproxy-python
        with pytest.raises(ClientError):
            producer.send("Orders", "order 2")
