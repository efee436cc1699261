"""A relayed client has no more rights than a direct one at its address."""

from itertools import product

import pytest

from ledgermq.proxy.relay.requests import FOR_NAME_SERVERS
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from tests.support.access import ADMIN, RULES, signed
from tests.support.brokers import Brokers, with_accounts
from tests.support.requests import send_request
from tests.support.users import ROOT, SHOP, WITH_USERS, create_user, put_rules

from .relays import relaying


async def test_client_of_a_relay_on_the_servers_machine_is_not_local(tmp_path):
    async with (
        Brokers(tmp_path, name_servers=1, proxy_protocol_trusted_addresses="127.0.0.1") as group,
        relaying(await group.name_server()) as relayed,
    ):
        node = {"lmqNode": (await group.leader()).config.address}
        for command in (
            request(RequestCode.UPDATE_BROKER_CONFIG),
            request(RequestCode.UPDATE_BROKER_CONFIG, node),
            request(RequestCode.UPDATE_NAMESRV_CONFIG),
            request(RequestCode.REGISTER_BROKER),
            request(RequestCode.RELAY_HELLO, {"client": "192.0.2.1"}),
        ):
            assert (await relayed.ask(command)).code == ResponseCode.NO_PERMISSION, command


async def test_allow_listed_relay_does_not_spare_its_clients_a_signature(tmp_path):
    rules = f"globalWhiteRemoteAddresses: [127.0.0.1]\n{RULES}"
    async with with_accounts(tmp_path, rules) as names, relaying(names) as relayed:
        for keys, code in ((None, 16), (Credentials(ADMIN.access_key, "wrong"), 16), (ADMIN, 0)):
            for command in (send_request("T"), request(RequestCode.GET_BROKER_CLUSTER_INFO)):
                assert (await relayed.ask(signed(keys, command))).code == code


async def test_brokers_users_decide_who_changes_the_name_servers(tmp_path):
    changes = [code for code in FOR_NAME_SERVERS if code.row.permission.is_audited]
    async with (
        Brokers(tmp_path, name_servers=1, **WITH_USERS) as group,
        relaying(await group.name_server()) as relayed,
    ):
        leader = await group.leader()

        async def ask(keys, code, topic="T"):
            ext = {"topic": topic, "brokerName": leader.config.broker_name}
            return (await relayed.ask(signed(keys, request(code, ext)))).code

        for command in (create_user(SHOP), put_rules("shop", Rule("Topic:shop", ["Delete"]))):
            assert (await relayed.ask(signed(ROOT, command))).code == 0
        for keys, code in product((None, Credentials(ROOT.access_key, "wrong"), SHOP), changes):
            assert await ask(keys, code) == ResponseCode.NO_PERMISSION, (keys, code)
        assert (await relayed.route("TBW102")).queue_datas[0].perm == 7
        assert await ask(SHOP, RequestCode.DELETE_TOPIC_IN_NAMESRV, "shop") == 0
        assert await ask(ROOT, RequestCode.WIPE_WRITE_PERM_OF_BROKER) == 0
        assert (await relayed.route("TBW102")).queue_datas[0].perm == 5

        await group.crash(leader.config.dleger_self_id)
        code = await ask(None, RequestCode.DELETE_TOPIC_IN_NAMESRV)
        assert code == ResponseCode.SERVICE_NOT_AVAILABLE


@pytest.mark.thorough
async def test_relay_signs_its_own_requests_to_name_servers(tmp_path, monkeypatch):
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ADMIN.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ADMIN.secret_key)
    async with with_accounts(tmp_path) as names, relaying(names) as relayed:
        assert (await relayed.ask(signed(ADMIN, send_request("T")))).code == 0
        assert (await relayed.ask(send_request("T"))).code == ResponseCode.NO_PERMISSION


@pytest.mark.thorough
async def test_mqproxy_with_accounts_does_not_lead_to_open_brokers(tmp_path):
    async with (
        Brokers(tmp_path, name_servers=1) as group,
        relaying(await group.name_server(), access=Access(enabled=True)) as relayed,
    ):
        assert "this broker checks none" in (await relayed.ask(send_request("T"))).remark


@pytest.mark.thorough
async def test_broker_of_java_gets_no_request(tmp_path):
    async with Brokers(tmp_path, name_servers=1) as group:
        del (await group.leader())._listener._registry._handlers[RequestCode.RELAY_HELLO]
        async with relaying(await group.name_server()) as relayed:
            assert "Replace it by ledgermq" in (await relayed.ask(send_request("T"))).remark
