"""Clients of one event loop share connections, and get the requests that are for them."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ledgermq import Admin, Consumer, Producer, Reader, SimpleConsumer, TransactionProducer
from ledgermq.base.errors import ConnectError
from ledgermq.client.connection.shared_connections import SharedConnections
from ledgermq.client.errors import ClientError
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request, response
from ledgermq.remoting.message import encode_record, pack_host
from tests.support import until

KEYS = {"access_key": "a", "secret_key": "secret"}


@pytest.mark.parametrize(
    ("clients", "connections"),
    [
        pytest.param(
            lambda n: [Producer("g", n), Consumer("g", "T", n), Reader(n), Admin(n)], 1, id="kinds"
        ),
        pytest.param(
            lambda n: [SimpleConsumer(f"g{i}", "T", n) for i in range(5)], 1, id="other groups"
        ),
        pytest.param(lambda n: [Producer("g", n), Producer("g", n), Reader(n)], 2, id="one group"),
        pytest.param(
            lambda n: [Producer("a", n), Producer("b", n, **KEYS), Reader(n, **KEYS)],
            2,
            id="accounts",
        ),
        pytest.param(
            lambda n: [Producer("a", n), Producer("b", n, tls=False), Reader(n, tls=None)],
            1,
            id="no TLS",
        ),
    ],
)
async def test_number_of_connections(cluster, clients, connections):
    async with AsyncExitStack() as stack:
        for client in clients(cluster.nameserver):
            await stack.enter_async_context(client)
            if isinstance(client, Producer):
                await client.send("T", b"x")
            elif isinstance(client, Reader):
                await client.max_offset((await client.queues("T"))[0])
        assert len(cluster.broker.connections) == connections
    await until(lambda: not cluster.broker.connections)


async def test_a_call_that_outlives_its_client_opens_no_connection(cluster):
    async with Producer("pg", cluster.nameserver) as producer:
        late = producer._instance.request(cluster.nameserver, request(RequestCode.HEART_BEAT), 1000)
    with pytest.raises(ConnectError, match="is closed"):
        await late


async def test_a_client_closes_and_the_others_go_on(cluster):
    async with Producer("pg", cluster.nameserver) as producer:
        await producer.send("T", b"x")
        async with Reader(cluster.nameserver) as reader:
            (queue, _) = await reader.queues("T")
            cluster.broker.silent.add(RequestCode.GET_MAX_OFFSET)
            asking = asyncio.create_task(reader.max_offset(queue, timeout=60))
            await until(lambda: cluster.broker.count(RequestCode.GET_MAX_OFFSET))
        with pytest.raises(ClientError):  # at once
            await asking
        (connection,) = cluster.broker.connections
        await producer.send("T", b"y")
        assert cluster.broker.connections == {connection}


async def test_a_client_leaves_its_group_though_its_heartbeat_has_no_answer(cluster):
    broker = cluster.broker

    def register_without_answer(connection, command):
        broker._heartbeat(connection, command)

    async with Producer("pg", cluster.nameserver) as producer:
        await producer.send("T", b"x")
        broker.hooks[RequestCode.HEART_BEAT] = register_without_answer
        async with SimpleConsumer("cg", "T", cluster.nameserver):
            await until(lambda: broker.members["cg"])
        del broker.hooks[RequestCode.HEART_BEAT]
        await producer.send("T", b"y")
        assert not broker.members["cg"]


async def test_all_clients_of_a_connection_avoid_a_silent_broker(pair):
    silent = pair.nodes["a"][0]
    async with Producer("p1", pair.nameserver) as p1, Producer("p2", pair.nameserver) as p2:
        for producer in (p1, p2):
            await producer.send_many("T", [b"x"] * 4)
        await until(lambda: silent.producers == {"p1", "p2"})
        (watch,) = (job for job in p2._instance._jobs if "silent" in job.get_name())
        watch.cancel()  # as if the watch of p1 always came first
        silent.silent = set(RequestCode)
        sending = asyncio.create_task(p1.send_many("T", [b"y"] * 4, timeout=60))
        await until(lambda: p2._instance.routes.is_silent(silent.address))
        silent.silent = set()  # the retries wait for this broker group
        await sending


async def test_a_client_that_is_closed_while_it_connects_gets_no_connection(cluster):
    stays, leaves = SharedConnections(), SharedConnections()
    await stays.connect(cluster.nameserver)
    connecting = asyncio.create_task(leaves.connect(cluster.broker.address))
    await asyncio.sleep(0)
    await leaves.close()
    with pytest.raises(ConnectError, match="has been closed"):
        await connecting
    await stays.close()


async def test_a_client_connects_while_the_last_one_closes(cluster):
    old, new = SharedConnections(), SharedConnections()
    connecting = asyncio.create_task(old.connect(cluster.nameserver))
    await asyncio.sleep(0)
    await asyncio.gather(old.close(), new.connect(cluster.nameserver))
    await asyncio.gather(connecting, new.close(), return_exceptions=True)


async def test_an_unreadable_late_reply_leaves_the_connection_open(cluster):
    pops = []
    cluster.broker.hooks[RequestCode.POP_MESSAGE] = lambda *pop: pops.append(pop)
    async with SimpleConsumer("cg", "T", cluster.nameserver, start="earliest") as consumer:
        receiving = asyncio.create_task(consumer.receive())
        ((connection, pop),) = await until(lambda: pops)
        receiving.cancel()
        await asyncio.wait([receiving])
        connection.reply(pop, response(0, body=b"no messages"))
        assert await connection.request(request(RequestCode.HEART_BEAT), 60_000)


async def test_requests_of_brokers_reach_the_client_of_their_group(cluster, caplog):
    caplog.set_level("INFO", "ledgermq")
    asked = []

    def check(name):
        return lambda message: asked.append((name, message.body))

    names = cluster.nameserver
    async with (
        TransactionProducer("p1", names, check=check("p1")) as p1,
        TransactionProducer("p2", names, check=check("p2")) as p2,
        Consumer("c1", "T", names),
        Consumer("c2", {"T": "b"}, names),
    ):
        for producer in (p1, p2):
            await producer.send("T", b"x")
        (connection,) = cluster.broker.connections
        for group, tags in (("c1", "*"), ("c2", "b")):
            fields = {"consumerGroup": group, "clientId": "any"}
            command = request(RequestCode.GET_CONSUMER_RUNNING_INFO, fields)
            found = ConsumerRunningInfo.decode((await connection.request(command, 5000)).body)
            assert tags in {s.sub_string for s in found.subscription_set}
        fields = {"consumerGroup": "gone", "clientId": "any"}
        command = request(RequestCode.GET_CONSUMER_RUNNING_INFO, fields)
        assert (await connection.request(command, 5000)).code != 0
        for group in ("p2", "p1"):
            fields = {"tranStateTableOffset": "0", "commitLogOffset": "0"}
            half = record(group.encode(), f"PGROUP\x01{group}\x02")
            command = request(RequestCode.CHECK_TRANSACTION_STATE, fields, half)
            connection.oneway(command)
        await until(lambda: len(asked) == 2)
    assert asked == [("p2", b"p2"), ("p1", b"p1")]
    assert "no client of group" not in caplog.text


def record(body, properties):
    host = pack_host("127.0.0.1:1")
    return encode_record(
        topic=b"T",
        queue_id=0,
        flag=0,
        queue_offset=0,
        physical_offset=0,
        sys_flag=0,
        born_timestamp_ms=0,
        born_host=host,
        store_timestamp_ms=0,
        store_host=host,
        reconsume_times=0,
        prepared_transaction_offset=0,
        body=body,
        properties=properties.encode(),
    )
