"""A floating IP and HAProxy as the group address, for a client that never refreshes its route."""

import asyncio
import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from ledgermq import Consumer
from ledgermq.base.errors import LedgerMQError
from ledgermq.remoting.bodies.route import TopicRouteData
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from tests.chaos.test_doctor import typed, wait_for
from tests.support import until, wait_until
from tests.support.access import RULES, write_rules
from tests.support.cluster import GROUP, Cluster, Node, ask
from tests.support.group_address import (
    BROKER_HOSTS,
    FLOATING_IP,
    PORT,
    floating_ip_keys,
    group_on,
    haproxy,
    holders,
    mqaddress,
)
from tests.support.hosts import Hosts
from tests.support.requests import DEFAULT_TOPIC, send_request

pytestmark = pytest.mark.chaos


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    with Hosts(*BROKER_HOSTS, "balancer", "client") as made, made.inside("client"):
        yield made


class Sender:
    """Sends to one address, on one connection for as long as that stays open."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.acknowledged: list[bytes] = []
        self.client = RemotingClient()

    async def run(self) -> None:
        for number in itertools.count():
            body = f"{id(self)} {number}".encode()
            with suppress(LedgerMQError):
                reply = await self.client.request(self.address, send_request("T", body), 3000)
                if reply.code == ResponseCode.SUCCESS:
                    self.acknowledged.append(body)
            await asyncio.sleep(0.02)

    async def goes_on(self) -> None:
        wanted = len(self.acknowledged) + 10
        await until(lambda: len(self.acknowledged) >= wanted, what=f"sends to {self.address}")


def leader_of(cluster: Cluster) -> Node:
    leader: Node = wait_until(cluster.leader, what="a leader")
    return leader


def kill(cluster: Cluster, hosts: Hosts, leader: Node) -> None:
    cluster.kill9(leader)
    # ExecStopPost of deploy/floating-ip.conf.
    assert mqaddress(hosts, hosts.name_of(leader), "ip", FLOATING_IP, "down").returncode == 0


def silence(cluster: Cluster, hosts: Hosts, leader: Node) -> None:
    hosts.silence(hosts.name_of(leader))


def terminate(cluster: Cluster, hosts: Hosts, leader: Node) -> None:
    assert cluster.terminate(leader) == 0


def transfer(cluster: Cluster, hosts: Hosts, leader: Node) -> None:
    successor = next(node for node in cluster.nodes if node is not leader)
    typed(f"mqadmin transferLeader -n {cluster.name_server} -b {GROUP} -i {successor.name}")


def address_in_route(cluster: Cluster) -> str | None:
    """Return broker id 0 as Java clients get it."""
    command = request(RequestCode.GET_ROUTEINFO_BY_TOPIC, {"topic": DEFAULT_TOPIC})
    command.language = "JAVA"
    route = TopicRouteData.decode(ask(cluster.name_server, command).body)
    return next(b.broker_addrs.get(0) for b in route.broker_datas if b.broker_name == GROUP)


@pytest.mark.parametrize("fault", [kill, silence, terminate, transfer])
@pytest.mark.parametrize("way", ["floating IP", "HAProxy"])
async def test_first_route_outlives_the_leader(
    tmp_path: Path, hosts: Hosts, way: str, fault: Callable[[Cluster, Hosts, Node], None]
) -> None:
    with ExitStack() as stack:
        floats = way == "floating IP"
        keys = floating_ip_keys() if floats else stack.enter_context(haproxy(hosts, tmp_path))
        cluster = stack.enter_context(group_on(hosts, tmp_path, keys))
        await until(lambda: address_in_route(cluster) == keys["groupAddress"], 20, "the route")
        host, _, port = keys["groupAddress"].partition(":")
        # HAProxy gives each node one of three connections.
        senders = [Sender(f"{host}:{int(port) - below}") for below in (0, 0, 0, 2)]
        tasks = [asyncio.create_task(sender.run()) for sender in senders]
        try:
            await asyncio.gather(*(sender.goes_on() for sender in senders))
            leader = leader_of(cluster)
            await asyncio.to_thread(fault, cluster, hosts, leader)
            await until(lambda: cluster.leader() not in {None, leader}, what="a new leader")
            if floats:
                await until(
                    lambda: holders(hosts) == [hosts.name_of(leader_of(cluster))], what="one holder"
                )
            await asyncio.gather(*(sender.goes_on() for sender in senders))
        finally:
            for task, sender in zip(tasks, senders, strict=True):
                task.cancel()
                await sender.client.close()
        missing = {body for sender in senders for body in sender.acknowledged}
        async with (
            asyncio.timeout(60),
            Consumer("cg", "T", cluster.name_server, start="earliest") as consumer,
        ):
            async for message in consumer:
                assert message.born_host.rpartition(":")[0] == hosts.addresses["client"]
                missing.discard(message.body)
                if not missing:
                    break


def test_address_list_applies_to_the_client_behind_haproxy(
    tmp_path: Path, hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = [hosts.addresses[name] for name in ("client", "balancer")]
    write_rules(tmp_path / "conf", f"globalWhiteRemoteAddresses: {listed}\n{RULES}")
    monkeypatch.setenv("ROCKETMQ_HOME", str(tmp_path))

    def codes(address: str) -> set[int]:
        """Send on several connections, so that followers get some."""
        return {ask(address, send_request("T"), 30).code for _ in range(6)}

    with (
        haproxy(hosts, tmp_path) as keys,
        group_on(hosts, tmp_path, keys | {"aclEnable": "true"}) as cluster,
    ):
        wait_for(cluster)
        assert codes(keys["groupAddress"]) == {ResponseCode.SUCCESS}
        with hosts.inside("h0"):
            assert codes(keys["groupAddress"]) == {ResponseCode.NO_PERMISSION}


def test_doctor_finds_an_address_that_no_balancer_serves(tmp_path: Path, hosts: Hosts) -> None:
    with haproxy(hosts, tmp_path) as keys, group_on(hosts, tmp_path, keys) as cluster:
        wait_for(cluster)
        hosts.silence("balancer")
        wait_for(cluster, f"the group address {keys['groupAddress']} of {GROUP} cannot be reached")
        hosts.restore("balancer")
        wait_for(cluster)


def test_doctor_finds_a_floating_ip_at_a_follower(tmp_path: Path, hosts: Hosts) -> None:
    keys = floating_ip_keys() | {"groupAddressCommand": "true"}
    address = f"the group address {FLOATING_IP}:{PORT} of {GROUP}"
    with group_on(hosts, tmp_path, keys) as cluster:
        leader = leader_of(cluster)
        follower = next(node for node in cluster.nodes if node is not leader)
        wait_for(cluster, f"{address} cannot be reached")
        mqaddress(hosts, hosts.name_of(follower), "ip", FLOATING_IP, "up")
        [finding] = wait_for(cluster, f"{address} is held by the wrong node")
        assert finding["repair"].endswith(f"`down` on the machine of {follower.name}")
        mqaddress(hosts, hosts.name_of(follower), "ip", FLOATING_IP, "down")
        mqaddress(hosts, hosts.name_of(leader), "ip", FLOATING_IP, "up")
        wait_for(cluster)


def test_leader_restores_a_floating_ip_that_was_removed(tmp_path: Path, hosts: Hosts) -> None:
    with group_on(hosts, tmp_path, floating_ip_keys()) as cluster:
        [holder] = wait_until(lambda: holders(hosts), what="a holder")
        assert holder == hosts.name_of(leader_of(cluster))
        assert mqaddress(hosts, holder, "ip", FLOATING_IP, "down").returncode == 0
        wait_until(lambda: holders(hosts), what="the address")
