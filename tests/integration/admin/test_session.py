"""Requests to name servers and brokers: selection, timeouts, errors."""

import pytest

from ledgermq.base.errors import ConnectError, LedgerMQError, PeerError
from ledgermq.broker.interfaces import not_leader
from ledgermq.client.admin.brokers import runtime_infos
from ledgermq.client.admin.session import Session, TopicMissingError, readable_address
from ledgermq.client.errors import AdminError, BrokerRefused
from ledgermq.namesrv.app import NamesrvApp
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.remoting.bodies.route import BrokerData
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import response
from ledgermq.remoting.headers.namesrv import KVConfigRequest, PutKVConfigRequest
from tests.support import free_ports

from .conftest import FIGURES, GROUP


@pytest.fixture
async def three(tmp_path):
    """Three independent name servers."""
    apps = [
        NamesrvApp(
            NamesrvConfig(
                listen_port=0, bind_address="127.0.0.1", kv_config_path=str(tmp_path / f"{i}.json")
            )
        )
        for i in range(3)
    ]
    for app in apps:
        await app.start()
    yield apps
    for app in apps:
        await app.stop()


def addresses(apps):
    return [f"127.0.0.1:{app.port}" for app in apps]


async def test_keeps_asking_the_name_server_that_answered(three):
    [dead] = free_ports(1)
    servers = [f"127.0.0.1:{dead}", *addresses(three)]
    async with Session(servers) as session:
        assert await session.topics() == []
        assert session.name_server == servers[1]

        await three[0].stop()

        assert await session.topics() == []
        assert session.name_server == servers[2]


async def test_error_names_every_unreachable_name_server():
    servers = [f"127.0.0.1:{port}" for port in free_ports(2)]
    async with Session(servers) as session:
        with pytest.raises(AdminError) as failed:
            await session.cluster_info()

    assert all(address in failed.value.problem for address in servers)
    assert failed.value.next_step == (
        "Start a cluster with `ledgermq start`, or correct -n, nameserver= or NAMESRV_ADDR"
    )


async def test_error_of_a_group_without_a_leader_names_the_majority(make_broker, name_server):
    broker, error = await make_broker(), not_leader()
    broker.answers = {Code.GET_MAX_OFFSET: lambda _: response(error.code, error.remark)}
    async with Session([name_server]) as session:
        with pytest.raises(AdminError, match=r"has no leader.*majority.*mqadmin clusterList"):
            await session.call_broker(broker.address, Code.GET_MAX_OFFSET)


async def test_asks_the_next_name_server_while_one_is_silent(make_broker, name_server):
    silent = await make_broker()
    silent.answers = dict.fromkeys(Code, lambda _: None)
    async with Session([silent.address, name_server], timeout_ms=60_000) as session:
        assert await session.topics() == []
        assert session.name_server == name_server


async def test_does_not_ask_another_name_server_after_a_refusal(make_broker, name_server):
    refusing = await make_broker()
    refusing.answers = {
        Code.GET_ALL_TOPIC_LIST_FROM_NAMESERVER: lambda _: response(ResponseCode.SYSTEM_ERROR)
    }
    async with Session([refusing.address, name_server]) as session:
        with pytest.raises(BrokerRefused, match="no reason given"):
            await session.topics()


async def test_error_of_a_missing_topic_names_topic_and_server(name_server, broker):
    async with Session([name_server]) as session:
        with pytest.raises(TopicMissingError, match=f"{name_server} has no topic New"):
            await session.route("New")


@pytest.mark.parametrize(
    ("waiting_for", "said"),
    [
        pytest.param(None, "no broker is registered at the name server", id="no broker"),
        pytest.param("n2 at h:1", "RaftNode00 is waiting for n2 at h:1", id="new group"),
        pytest.param("", "has no topic T", id="group without a leader"),
    ],
)
async def test_error_of_a_missing_topic_names_the_cause(
    name_server, make_broker, waiting_for, said
):
    if waiting_for is not None:
        node = await make_broker()
        node.figures["waitingFor"] = waiting_for
        await node.register(name_server, broker_id=2)
    async with Session([name_server]) as session:
        with pytest.raises(AdminError, match=said):
            await session.route("T")


async def test_sends_changes_to_every_name_server(three):
    put = PutKVConfigRequest(namespace="ns", key="k", value="v")
    async with Session(addresses(three)) as session:
        await session.update_name_servers(Code.PUT_KV_CONFIG, put)

    assert [app.server.kv.get("ns", "k") for app in three] == ["v"] * 3


async def test_error_names_the_name_server_that_refused_a_change(three):
    three[1].server.kv.max_entries = 0
    put = PutKVConfigRequest(namespace="ns", key="k", value="v")
    async with Session(addresses(three)) as session:
        with pytest.raises(AdminError, match=rf"{addresses(three)[1]} did not accept the change"):
            await session.update_name_servers(Code.PUT_KV_CONFIG, put)

    assert [app.server.kv.get("ns", "k") for app in three] == ["v", None, "v"]
    async with Session(addresses(three)[1:2]) as session:
        with pytest.raises(AdminError) as refused:
            await session.update_name_servers(Code.PUT_KV_CONFIG, put)
    assert "have the change" not in str(refused.value)


async def test_finds_brokers_through_any_name_server(three, make_broker):
    broker = await make_broker()
    for address in addresses(three):
        await broker.register(address, topics=["T"])

    for i, address in enumerate(addresses(three)):
        async with Session([address]) as session:
            route = await session.route("T")
            assert route.broker_datas[0].broker_addrs == {0: broker.address}, f"name server {i}"


async def test_new_name_server_has_no_brokers_until_they_register(three, make_broker):
    broker = await make_broker()
    first, second, _ = addresses(three)
    await broker.register(first, topics=["T"])

    async with Session([second]) as session:
        assert (await session.cluster_info()).broker_addr_table == {}
        await broker.register(second, topics=["T"])
        assert list((await session.cluster_info()).broker_addr_table) == [GROUP]


async def test_returns_statistics_or_the_error_of_each_broker(name_server, make_broker):
    good, refusing = await make_broker(), await make_broker()
    refusing.answers = {}
    [dead] = free_ports(1)
    dead_address = f"127.0.0.1:{dead}"
    async with Session([name_server]) as session:
        found = await runtime_infos(session, [good.address, dead_address, refusing.address])

    assert found[good.address].table == FIGURES
    assert isinstance(found[dead_address], ConnectError)
    assert isinstance(found[refusing.address], PeerError)


async def test_returns_an_error_for_undecodable_statistics(name_server, broker):
    broker.answers = {Code.GET_BROKER_RUNTIME_INFO: lambda _: response(0, body=b"{")}
    async with Session([name_server]) as session:
        found = await runtime_infos(session, [broker.address])

    assert isinstance(found[broker.address], LedgerMQError)


async def test_call_broker_returns_a_reply_or_raises(name_server, broker):
    header = KVConfigRequest(namespace="ns", key="k")
    [dead] = free_ports(1)
    async with Session([name_server]) as session:
        broker.answers = {Code.GET_KV_CONFIG: lambda _: response(0, None, {"value": "v"})}
        answer = await session.call_broker(broker.address, Code.GET_KV_CONFIG, header)
        assert answer.ext == {"value": "v"}

        broker.answers = {}
        with pytest.raises(AdminError, match=f"the broker {broker.address} refused: CODE: 3"):
            await session.call_broker(broker.address, Code.GET_KV_CONFIG, header)
        with pytest.raises(AdminError, match=f"the broker 127.0.0.1:{dead} does not respond"):
            await session.call_broker(f"127.0.0.1:{dead}", Code.GET_KV_CONFIG, header)


async def test_local_ip_is_that_of_the_name_server_connection(name_server):
    async with Session([name_server]) as session:
        await session.topics()
        assert session.local_ip() == bytes([127, 0, 0, 1])


@pytest.mark.parametrize(
    ("addrs", "wanted"),
    [
        ({0: "leader", 1: "follower"}, "leader"),
        ({2: "follower", 3: "other"}, "follower"),
        ({}, None),
    ],
    ids=["the leader", "without one a follower", "nobody"],
)
def test_readable_address_prefers_the_leader(addrs, wanted):
    assert readable_address(BrokerData(broker_addrs=addrs)) == wanted
