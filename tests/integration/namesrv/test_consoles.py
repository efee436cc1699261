"""What RocketMQ's web consoles get from a name server, at each of its two ports."""

import socket
from dataclasses import replace

import pytest

from ledgermq.namesrv.app import NamesrvApp
from ledgermq.remoting.bodies.registration import RegisterBrokerBody, TopicConfig
from ledgermq.remoting.bodies.route import ClusterInfo, TopicRouteData
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.headers.broker import RegisterBrokerRequest
from ledgermq.remoting.headers.namesrv import RouteRequest
from tests.support.access import write_rules
from tests.support.cluster import reserve_port
from tests.unit.namesrv.conftest import Asker

GROUP_ADDRESS = "10.0.0.9:10911"
both_ways = pytest.mark.parametrize("address", [None, GROUP_ADDRESS], ids=["aliases", "address"])


@pytest.fixture
def config(config):
    return replace(config, tools_listen_port=reserve_port())


async def register(asker, address, nodes=3):
    """Register the first nodes of the group G; n0 leads."""
    body = RegisterBrokerBody()
    body.topic_config_serialize_wrapper.topic_config_table["T"] = TopicConfig(topic_name="T")
    for n in range(nodes):
        header = RegisterBrokerRequest(
            cluster_name="C",
            broker_name="G",
            broker_id=n and n + 1,
            broker_addr=f"10.0.0.{n + 1}:10911",
            ha_server_addr="",
            lmq_node=f"n{n}",
            lmq_nodes="n0;n1;n2",
            lmq_group_address=address,
        )
        assert (await asker.ask(Code.REGISTER_BROKER, header, body.encode())).code == 0


async def once(port, code, header=None, **fields):
    """Ask on a new connection, as the console 1.0.0 does for each of its calls."""
    asker = Asker(port)
    try:
        return await asker.ask(code, header, **{"language": "JAVA", "opaque": 1 << 30, **fields})
    finally:
        await asker.close()


async def route(port):
    reply = await once(port, Code.GET_ROUTEINFO_BY_TOPIC, RouteRequest(topic="T"))
    return TopicRouteData.decode(reply.body)


async def brokers(port, **fields):
    return ClusterInfo.decode((await once(port, Code.GET_BROKER_CLUSTER_INFO, **fields)).body)


@both_ways
async def test_a_monitor_gets_each_group_once(app, asker, address):
    await register(asker, address)
    assert len((await route(app.port)).broker_datas) > 1
    assert list((await brokers(app.port)).broker_addr_table) == ["G"]


@both_ways
async def test_the_port_for_tools_has_one_name_for_a_group(app, asker, config, address):
    await register(asker, address)
    for_producers = await route(app.port)

    [group] = (await route(config.tools_listen_port)).broker_datas
    assert group.leader == (address or "10.0.0.1:10911")
    assert list((await brokers(config.tools_listen_port)).broker_addr_table) == ["G"]
    assert await route(app.port) == for_producers


async def test_the_port_for_tools_needs_the_same_account(config, tmp_path):
    app = NamesrvApp(replace(config, file=write_rules(tmp_path), acl_enable=True))
    await app.start()
    try:
        reply = await once(config.tools_listen_port, Code.GET_BROKER_CLUSTER_INFO)
    finally:
        await app.stop()
    assert reply.code == ResponseCode.NO_PERMISSION


async def test_a_taken_port_for_tools_is_reported_and_stays_closed(config, caplog):
    app = NamesrvApp(config)
    with socket.create_server(("127.0.0.1", config.tools_listen_port)):
        await app.start()
    try:
        reply = await once(app.port, Code.GET_NAMESRV_CONFIG)
    finally:
        await app.stop()
    assert b"toolsListenPort=0\n" in reply.body
    assert "toolsListenPort is not open" in caplog.text
