"""Hosts that fall silent or get another address: no connection is closed, packets just vanish."""

import asyncio
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq import Consumer, Producer
from ledgermq.client.admin.brokers import runtime_infos
from ledgermq.client.admin.session import Session
from tests.support import ports, until, wait_until
from tests.support.cluster import Cluster, Node
from tests.support.hosts import Hosts, spread
from tests.support.masters import Masters

pytestmark = pytest.mark.slow

# A client that waited for a silent host would wait this long. It goes on elsewhere after some 2 s;
# the rest is for busy machines.
TIMEOUT_S = 60
SOON_S = 20


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    with Hosts("h0", "h1", "h2", "client") as made, made.inside("client"):
        yield made


def test_ports_of_a_host_reserve_no_block_outside() -> None:
    """Other test processes cannot see such a reservation, so they would use the same ports."""
    with Hosts("client") as made, made.inside("client"):
        for _ in range(ports.BLOCK + 1):
            ports.reserve_port()
    guard = ports.reserve_port() // 100 * 100 + ports.BLOCK
    with pytest.raises(OSError, match="in use"), socket.socket() as other:
        other.bind(("", guard))


async def longest_send(producer: Producer, count: int, first: int = 0) -> float:
    """Send messages one after the other; return the longest time of one, in seconds."""
    longest_s = 0.0
    for number in range(first, first + count):
        begin = time.monotonic()
        await producer.send("T", b"%d" % number)
        longest_s = max(longest_s, time.monotonic() - begin)
    return longest_s


async def test_silent_leader_and_name_server_fail_no_send(tmp_path: Path, hosts: Hosts) -> None:
    got: set[bytes] = set()

    async def receive(consumer: Consumer) -> None:
        async for message in consumer:
            got.add(message.body)

    with spread(Cluster(tmp_path, name_servers=3), hosts) as cluster:
        servers = cluster.name_server
        async with (
            Producer("pg", servers, timeout=TIMEOUT_S) as producer,
            Consumer("cg", "T", servers, start="earliest") as consumer,
        ):
            receiving = asyncio.create_task(receive(consumer))
            await longest_send(producer, 20)
            await until(lambda: len(got) == 20, 30)
            leader = cluster.leader()
            assert leader is not None
            hosts.silence(hosts.name_of(leader))
            assert await longest_send(producer, 100, first=20) < SOON_S
            await until(lambda: len(got) == 120, SOON_S, "all messages")
            receiving.cancel()


async def test_silent_follower_delays_no_send_and_is_reported(tmp_path: Path, hosts: Hosts) -> None:
    with spread(Cluster(tmp_path), hosts) as cluster:
        async with Producer("pg", cluster.name_server, timeout=TIMEOUT_S) as producer:
            await longest_send(producer, 20)
            follower = next(n for n in cluster.nodes[1:] if n is not cluster.leader())
            hosts.silence(hosts.name_of(follower))
            assert await longest_send(producer, 100) < SOON_S
        leader = cluster.leader()
        assert leader is not None
        async with Session([cluster.name_server]) as session:

            async def reported() -> bool:
                infos = await runtime_infos(session, [leader.address])
                return f"lost the connection to {follower.name} at " in str(infos)

            await until(reported, 40, "the leader's report")


async def test_silent_master_does_not_slow_the_others(tmp_path: Path, hosts: Hosts) -> None:
    with spread(Masters(tmp_path, name_servers=1), hosts) as masters:
        async with Producer("pg", masters.name_server, timeout=TIMEOUT_S) as producer:
            await longest_send(producer, 20)
            hosts.silence("h1")
            # The send that it may have stored waits for it until the last tenth of its timeout.
            async with asyncio.timeout(1.5 * SOON_S):
                sent = [await producer.send("T", b"x", timeout=SOON_S) for _ in range(50)]
            assert {one.queue.broker_name for one in sent} == {"broker-a"}
            # It is avoided from then on, although the name server still lists it: otherwise half of
            # these sends would take a second each.
            async with asyncio.timeout(TIMEOUT_S):
                assert await longest_send(producer, 200) < SOON_S
            hosts.restore("h1")
            await until(lambda: _stores_at(producer, "broker-b"), 30, "a send to the master")


async def _stores_at(producer: Producer, broker: str) -> bool:
    return (await producer.send("T", b"x")).queue.broker_name == broker


async def test_admin_asks_the_next_name_server(tmp_path: Path, hosts: Hosts) -> None:
    with spread(Cluster(tmp_path, brokers=1, name_servers=2), hosts) as cluster:
        servers = [node.address for node in reversed(cluster.name_servers)]
        hosts.silence("h1")
        begin = time.monotonic()
        async with Session(servers, TIMEOUT_S * 1000) as session:
            assert await session.topics()
        assert time.monotonic() - begin < SOON_S


class Unnamed(Masters):
    """Masters without brokerIP1."""

    def _broker_values(self, node: Node) -> dict[str, str]:
        values = super()._broker_values(node)
        del values["brokerIP1"]
        return values


async def test_broker_announces_its_new_address(tmp_path: Path, hosts: Hosts) -> None:
    with spread(Unnamed(tmp_path, name_servers=1), hosts) as masters:
        moved = masters.nodes[1]
        hosts.set_address("h1", "10.77.0.99")
        moved.host = "10.77.0.99"
        await until(lambda: moved.address in masters.listed(), 30, "the new address")


def test_loopback_is_not_announced_to_other_hosts(tmp_path: Path, hosts: Hosts) -> None:
    conf = {"bindAddress": "127.0.0.1"}
    masters = spread(Unnamed(tmp_path, name_servers=1, extra_conf=conf), hosts)
    own, other = masters.nodes
    try:
        for node in (*masters.name_servers, own, other):
            masters.spawn(node)
        wait_until(lambda: "clients on other hosts cannot reach" in other.log_tail(), 30)
        wait_until(lambda: len(masters.listed()) == 1, 30, "the broker beside the name server")
        assert masters.listed() == {f"127.0.0.1:{own.port}"}
    finally:
        masters.stop()
