"""A consumer's reply to the running info request (307)."""

import pytest

from ledgermq import Consumer, Producer
from ledgermq.base.clock import wall_ms
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import until


@pytest.fixture
async def consumer(cluster):
    async with Consumer("cg", {"T": "A || B"}, cluster.nameserver, start="earliest") as made:
        yield made


async def ask(cluster, **more):
    """Send the request as a broker forwards it."""
    members = cluster.broker.members["cg"]
    await until(lambda: members, what="the consumer is known")
    ((client_id, connection),) = members.items()
    fields = {"consumerGroup": "cg", "clientId": client_id, **more}
    reply = await connection.request(request(RequestCode.GET_CONSUMER_RUNNING_INFO, fields), 5000)
    assert reply.code == 0
    return ConsumerRunningInfo.decode(reply.body)


async def test_reports_offsets_and_cached_messages_per_queue(consumer, cluster):
    began_ms = wall_ms()
    async with Producer("pg", cluster.nameserver) as producer:
        queue = (await producer.queues("T"))[1]
        for _ in range(5):
            await producer.send("T", b"x", tag="A", queue=queue)
    messages = aiter(consumer)
    for _ in range(3):  # two are acknowledged, the third is in progress
        await anext(messages)
    info = await ask(cluster)
    held = {q.queue_id: i for q, i in info.mq_table.items() if q.topic == "T"}
    assert held[0].cached_msg_count == 0
    one = held[1]
    assert (one.commit_offset, one.cached_msg_min_offset, one.cached_msg_max_offset) == (2, 2, 4)
    assert one.cached_msg_count == 3
    assert began_ms <= one.last_consume_timestamp <= wall_ms()
    assert began_ms <= one.last_pull_timestamp <= wall_ms()


async def test_reports_properties_and_subscriptions(consumer, cluster):
    info = await ask(cluster)
    assert info.properties["PROP_CONSUME_TYPE"] == "CONSUME_PASSIVELY"
    assert info.properties["PROP_NAMESERVER_ADDR"] == cluster.nameserver
    assert 0 <= wall_ms() - int(info.properties["PROP_CONSUMER_START_TIMESTAMP"]) < 60_000
    assert {s.topic: s.sub_string for s in info.subscription_set} == {
        "T": "A || B",
        "%RETRY%cg": "*",
    }
    assert info.jstack is None


async def test_reports_thread_stacks_on_request(consumer, cluster):
    info = await ask(cluster, jstackEnable="true")
    assert "MainThread" in info.jstack
    assert "thread_stacks" in info.jstack
