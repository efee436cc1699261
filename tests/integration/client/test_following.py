"""Clients leave a former leader, and use a follower while they cannot reach the leader."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from ledgermq import Admin, Consumer, Producer, Reader, SimpleConsumer, TransactionProducer
from ledgermq.base.errors import ConnectError
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.gate.forward import Gate
from ledgermq.client.connection import shared_connections
from ledgermq.client.errors import ClientError
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.connection import Connection
from tests.support import until
from tests.support.brokers import GROUP, Brokers, pull_all
from tests.support.users import ROOT, SHOP, SHOP_RULES, WITH_USERS, create_user, put_rules

# Below the 15 s of a held pull, and the 30 s of a route refresh.
SOON_S = 10
LARGE = bytes(2000)
CHECKS = {"transaction_timeout_ms": 300, "transaction_check_interval_ms": 300}


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[Brokers]:
    async with Brokers(tmp_path, nodes=3, name_servers=1, **CHECKS) as brokers:
        await brokers.name_server()
        for topic in "TU":
            await brokers.create_topic(topic)
        await brokers.followers()
        yield brokers


@contextmanager
def cut_from_clients(app: BrokerApp) -> Iterator[None]:
    """Refuse the connections of clients to a node; other brokers still reach it."""
    opens = RemotingClient._open

    async def refusing(client: RemotingClient, address: str):
        if address == app.config.address and isinstance(client._registry, shared_connections._Pool):
            raise ConnectError(address, "refused by the test")
        return await opens(client, address)

    with patch.object(RemotingClient, "_open", refusing):
        for pool in shared_connections._known.pools:
            if connection := pool.client.peek(app.config.address):
                connection.abort()
        yield


@contextmanager
def losing_large_packets(apps: Iterable[BrokerApp], method: str) -> Iterator[None]:
    """Stall a client's connection to these nodes once `method` gets more than a small packet."""
    addresses, stalled = {app.config.address for app in apps}, set()
    passes = getattr(Connection, method)

    def losing(connection: Connection, data: bytes, **options: bool) -> None:
        pools = shared_connections._known.pools
        if len(data) > 1400 and connection in (p.client.peek(a) for p in pools for a in addresses):
            stalled.add(connection)
        if connection not in stalled:
            passes(connection, data, **options)

    with patch.object(Connection, method, losing):
        yield


@contextmanager
def forwarders(group: Brokers) -> Iterator[list[str]]:
    """Yield a list that gets the name of each follower at which a send arrives."""
    found: list[str] = []
    real = Gate.forward_sends

    def forward_sends(gate, *arguments):
        found.extend(name for name, app in group.apps.items() if app.gate is gate)
        return real(gate, *arguments)

    with patch.object(Gate, "forward_sends", forward_sends):
        yield found


async def test_idle_clients_and_held_pulls_move_to_the_new_leader(group: Brokers) -> None:
    names, former = await group.name_server(), await group.leader()
    async with (
        Producer("pg", names) as producer,
        Consumer("cg", "T", names, start="earliest"),
        Reader(names) as reader,
    ):
        for topic in "TU":
            await producer.send(topic, b"first")
        read = asyncio.create_task(reader.read(MessageQueue("U", GROUP, 0), 1, timeout=60))
        await until(lambda: former.requests.polling.count("U", 0))
        await until(lambda: former.requests.polling.holds("cg", "T", 0))
        leader = await group.hand_over(former)
        await until(lambda: leader.requests.polling.holds("cg", "T", 0), SOON_S)
        await until(lambda: leader.requests.polling.count("U", 0), SOON_S)
        await until(lambda: leader.clients.producers("pg"), SOON_S)
        with forwarders(group) as found:
            for topic in "TU":
                await producer.send(topic, b"second")
        assert not found
        assert [message.body for message in (await read).messages] == [b"second"]


async def test_follower_stands_in_until_the_leader_is_reachable(group: Brokers) -> None:
    names, leader = await group.name_server(), await group.leader()
    async with Producer("pg", names, timeout=SOON_S) as producer, asyncio.timeout(60):
        await producer.send("T", b"direct")
        with cut_from_clients(leader):
            await producer.send("T", b"forwarded")
            async with Consumer("cg", "T", names, start="earliest") as consumer:
                bodies = []
                async for message in consumer:
                    bodies.append(message.body)
                    if len(bodies) == 2:
                        break
                assert bodies == [b"direct", b"forwarded"]
                assert len(leader.clients.consumer_ids("cg")) == 1
            await until(lambda: not leader.clients.consumer_ids("cg"), 3)
        routes = producer._instance.routes
        await until(lambda: routes.cached("T").master(GROUP) == leader.config.address)


@pytest.mark.thorough
async def test_new_clients_administer_pop_and_get_checks_at_a_follower(group: Brokers) -> None:
    names = await group.name_server()
    with cut_from_clients(await group.leader()):
        async with Admin(names) as admin:
            await admin.create_topic("New", queues=1)
        async with (
            TransactionProducer("pg", names, check=lambda _: True, timeout=SOON_S) as producer,
            SimpleConsumer("cg", "New", names, start="earliest") as consumer,
        ):
            with suppress(KeyError):
                async with producer.begin("New", b"checked"):
                    raise KeyError
            [message] = await until(lambda: consumer.receive(timeout=1), 20)
            assert message.body == b"checked"
            await consumer.ack(message)


@pytest.mark.thorough
async def test_stand_in_passes_on_only_the_checks_that_a_user_may_see(tmp_path: Path) -> None:
    checked: list[str] = []

    def check(message) -> None:
        checked.append(message.topic)

    def producer_of(keys) -> TransactionProducer:
        account = {"access_key": keys.access_key, "secret_key": keys.secret_key}
        return TransactionProducer("pg", names, check=check, timeout=SOON_S, **account)

    async def leave_open(producer: TransactionProducer, topic: str) -> None:
        with suppress(KeyError):
            async with producer.begin(topic, b"open"):
                raise KeyError

    async with Brokers(tmp_path, nodes=3, name_servers=1, **CHECKS, **WITH_USERS) as group:
        group.client = RemotingClient(sign=ROOT.sign)
        names, leader = await group.name_server(), await group.leader()
        for command in create_user(SHOP), put_rules("shop", *SHOP_RULES):
            assert (await group.ask(leader, command)).code == 0
        for topic in "secret", "shop":
            await group.create_topic(topic)
        async with producer_of(ROOT) as root:
            await leave_open(root, "secret")
        checked.clear()
        with cut_from_clients(leader):
            async with producer_of(SHOP) as shop:
                await leave_open(shop, "shop")
                await until(lambda: len(checked) >= 3)
    assert set(checked) == {"shop"}


@pytest.mark.thorough
async def test_other_follower_replaces_a_dead_stand_in(group: Brokers) -> None:
    names = await group.name_server()
    with cut_from_clients(await group.leader()):
        async with Producer("pg", names, timeout=SOON_S) as producer:
            with forwarders(group) as found:
                await producer.send("T", b"0")
            await group.crash(found[-1])
            await producer.send("T", b"1")
    assert [message.body for message in await pull_all(group, "T")] == [b"0", b"1"]


@pytest.mark.thorough
async def test_send_of_a_key_waits_for_one_that_a_stand_in_still_has(group: Brokers) -> None:
    names, leader = await group.name_server(), await group.leader()
    async with Producer("pg", names, timeout=30) as producer:
        with cut_from_clients(leader), forwarders(group) as found:
            await producer.send("T", b"0", key="k")
        gate = group.apps[found[-1]].gate
        gate.hold_ms = 30_000
        with patch.object(gate, "_link", lambda: None):
            first = asyncio.create_task(producer.send("T", b"1", key="k"))
            await until(lambda: not producer._instance.routes.stand_ins)
            second = asyncio.create_task(producer.send("T", b"2", key="k"))
            await asyncio.wait([second], timeout=0.2)
        await asyncio.gather(first, second)
    assert [message.body for message in await pull_all(group, "T")] == [b"0", b"1", b"2"]


@pytest.mark.thorough
@pytest.mark.parametrize("method", ["send_bytes", "data_received"])
async def test_follower_stands_in_while_large_packets_are_lost(group: Brokers, method: str) -> None:
    names, leader = await group.name_server(), await group.leader()
    with losing_large_packets([leader], method):
        async with (
            Producer("pg", names, timeout=SOON_S) as producer,
            SimpleConsumer("cg", "T", names, start="earliest", ordered=True) as consumer,
        ):
            await producer.send("T", LARGE, key="k")
            [message] = await consumer.receive(timeout=20)
            assert message.body == LARGE
            # Each client finds its own stand-in, and the consumer may be the first.
            await until(lambda: leader.config.address in producer._instance.routes.stand_ins)


@pytest.mark.thorough
async def test_small_sends_continue_if_all_links_lose_large_packets(group: Brokers) -> None:
    with losing_large_packets(group.apps.values(), "send_bytes"):
        async with Producer("pg", await group.name_server()) as producer:
            with pytest.raises(ClientError):
                await producer.send("T", LARGE)
            await producer.send("T", b"small", timeout=SOON_S)
    assert [message.body for message in await pull_all(group, "T")] == [b"small"]
