"""The addresses that clients get from the relay, and where each port leads."""

import re
from dataclasses import replace

import pytest

from ledgermq import Admin, Consumer, Producer
from ledgermq.admin.commands.doctor import command as doctor
from ledgermq.client.admin.messages import by_offset_id
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records, parse_offset_msg_id
from tests.support import until
from tests.support.brokers import GROUP, HOST, Brokers, pull_all, start_name_server
from tests.support.ports import reserve_port
from tests.support.requests import pull_request, send_request

from .relays import forwarded, relaying


@pytest.fixture
async def group(tmp_path):
    async with Brokers(tmp_path, name_servers=1) as brokers:
        await brokers.name_server()
        await brokers.create_topic("T")
        yield brokers


def second_group(folder, name_server):
    return Brokers(folder / "b", broker_name="B", dleger_group="B", namesrv_addr=(name_server,))


async def test_python_client_needs_only_a_forwarded_port(group):
    async with (
        relaying(await group.name_server(), remoting_access_addr=f"{HOST}:{reserve_port()}") as it,
        forwarded(it.port) as address,
        Admin(address) as admin,
        Producer("p", address) as producer,
    ):
        await admin.create_topic("New", queues=1)
        await producer.send("New", "x")
        async with Consumer("c", "New", address, start="earliest") as consumer:
            assert (await anext(aiter(consumer))).body == b"x"
            await group.client.close()
            connections = (await group.leader())._listener.connections
            await until(lambda: all(" via " in c.remote for c in connections), 10)


@pytest.mark.parametrize("host", ["127.0.0.9", pytest.param("[::1]", marks=pytest.mark.thorough)])
async def test_routes_ids_and_records_name_the_advertised_address(group, host):
    async with relaying(await group.name_server(), remoting_access_addr=f"{host}:18080") as relayed:
        assert (await relayed.route("T")).broker_datas[0].broker_addrs == {0: f"{host}:18080"}
        vip = f"{HOST}:{relayed.port - 2}"
        ids = [(await relayed.ask(send_request("T"), at)).ext["msgId"] for at in ("", vip)]
        assert parse_offset_msg_id(ids[1])[:2] == (host.strip("[]"), 18080)
        records = decode_records((await relayed.ask(pull_request("T", 0))).body)
        assert [record.offset_msg_id for record in records] == ids
        async with Session([relayed.address]) as session:
            assert [found.queue_offset for found in await by_offset_id(session, ids[1])] == [1]


@pytest.mark.thorough
async def test_routes_keep_their_queues_and_tools_reach_every_node(tmp_path):
    async with (
        Brokers(tmp_path, nodes=3, name_servers=1) as group,
        relaying(names := await group.name_server()) as relayed,
        forwarded(relayed.port) as address,
        Session([address]) as session,
    ):
        await group.create_topic("T", 4)
        table = group.name_servers[0].server.table
        await until(lambda: len(table.member_group(GROUP).broker_addrs) == 3)
        direct = await relayed.route("T", names)
        assert "@2" in direct.order_topic_conf
        del direct.broker_datas[1:], direct.queue_datas[1:]
        direct.broker_datas[0].broker_addrs = {0: relayed.address}
        direct.order_topic_conf = re.sub("@.", "", direct.order_topic_conf)
        assert await relayed.route("T") == direct
        facts = await doctor._examine(session, "T", "")
        assert {status.node for status in facts.statuses.values()} == {"n0", "n1", "n2"}
        assert [*doctor.unreachable_brokers(facts)] == []
        assert {dialled for dialled, _ in session._client.connections()} == {address}
        with pytest.raises(AdminError, match="no broker has registered this address"):
            await session.read(names, RequestCode.GET_BROKER_RUNTIME_INFO, KVTable)


async def test_port_of_a_retired_group_leads_to_no_other_after_a_restart(group, tmp_path):
    names = await group.name_server()
    async with relaying(names) as first:
        assert (await first.ask(send_request("T"))).code == 0
    await group.stop()
    async with second_group(tmp_path, names) as second:
        await second.create_topic("T")
        await until(lambda: group.name_servers[0].server.table.route("T"))
        async with relaying(names, first.port) as relayed:
            assert "leads to no broker group" in (await relayed.ask(send_request("T"))).remark
            [broker] = (await relayed.route("T")).broker_datas
            assert broker.leader == f"{HOST}:{first.port + 10}"
            await relayed.ask(send_request("T", b"second"), broker.leader)
            assert [message.body for message in await pull_all(second, "T")] == [b"second"]


@pytest.mark.thorough
async def test_node_of_another_group_at_a_known_address_gets_no_request(group, tmp_path):
    async with relaying(await group.name_server()) as relayed:
        port = (await group.leader()).config.listen_port
        await group.crash()
        async with Brokers(tmp_path / "b", broker_name="B", dleger_group="B", listen_port=port):
            assert "it belongs to B" in (await relayed.ask(send_request("T"))).remark


@pytest.mark.thorough
async def test_doctor_reports_a_group_without_a_port(group):
    async with (
        relaying(await group.name_server(), remoting_group_ports=f"B:{reserve_port()}") as relayed,
        Session([relayed.address]) as session,
    ):
        [broker] = (await relayed.route("T")).broker_datas
        assert broker.leader == (await group.leader()).config.address
        [finding] = doctor.relays(await doctor._examine(session, None, ""))
        assert f"no port for the broker group {GROUP}" in finding.problem


@pytest.mark.thorough
async def test_every_name_server_gets_a_change_and_the_ports(tmp_path):
    async with Brokers(tmp_path, name_servers=2) as group:
        await group.name_server()
        async with relaying(";".join(s.address for s in group.name_servers)) as relayed:
            fields = {"namespace": "N", "key": "k", "value": "v"}
            assert (await relayed.ask(request(RequestCode.PUT_KV_CONFIG, fields))).code == 0
            await relayed.route("TBW102")
            assert [s.server.kv.get("N", "k") for s in group.name_servers] == ["v", "v"]
            await (lost := group.name_servers.pop()).stop()
            await relayed.relay._directory.refresh()
            group.name_servers.append(await start_name_server(tmp_path / "empty", lost.port))
            await until((tmp_path / "empty" / "kvConfig.json").exists)
        for server in group.name_servers:
            assert list(server.server.kv.namespace("RELAY_PORTS")) == [f"0:{GROUP}"]


@pytest.mark.parametrize(("bound", "routed"), [("::", HOST), ("::1", "[::1]")])
async def test_tunnel_that_ends_at_the_ipv6_loopback_gets_ipv4_routes(group, bound, routed):
    """Routes name `127.0.0.1` for `::1`, unless `bindAddress` names a single address."""
    async with relaying(await group.name_server(), bind_address="::1") as relayed:
        relayed.relay._context.config = replace(relayed.relay._config, bind_address=bound)
        [broker] = (await relayed.route("T", f"[::1]:{relayed.port}")).broker_datas
        assert broker.leader == f"{routed}:{relayed.port}"


@pytest.mark.parametrize("setting", ["none", "wrong", "right"])
async def test_doctor_names_the_setting_for_a_published_port(group, setting):
    port, names = reserve_port(-2), await group.name_server()
    async with forwarded(port) as outer:
        access = {"none": "", "wrong": f"{HOST}:{reserve_port()}", "right": outer}[setting]
        async with relaying(names, port, remoting_access_addr=access) as relayed:
            for address, count in (relayed.address, 0), (outer, setting != "right"):
                async with Session([address]) as session:
                    found = doctor.relays(await doctor._examine(session, None, ""))
                assert ["remotingAccessAddr" in one.repair for one in found] == [True] * count
