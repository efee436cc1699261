"""A name server with the inner credentials, beside brokers with and without accounts."""

import json
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from ledgermq.namesrv import confirmed_users
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.acl import UserInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.brokers import GROUP, HOST, Brokers, start_name_server

SERVERS, OPERATOR = Credentials("servers", "of-servers"), Credentials("operator", "of-operator")
APP = Credentials("app", "of-the-app")
INNER = {"inner_client_authentication_credentials": SERVERS}
USERS = INNER | {
    "authentication_enabled": True,
    "authorization_enabled": True,
    "init_authentication_user": OPERATOR,
}
PUT = RequestCode.PUT_KV_CONFIG, {"namespace": "a", "key": "b", "value": "c"}


@asynccontextmanager
async def cluster(folder, **settings):
    """Yield the name server, the brokers, and a function that asks the name server."""
    server = await start_name_server(folder / "names", **INNER)
    group = Brokers(folder, **settings)
    group.name_servers.append(server)

    async def ask(keys, code, fields=(), body=b"", port=server.port):
        command = request(code, dict(fields), body)
        if keys:
            keys.sign(command)
        return await group.client.request(f"{HOST}:{port}", command, 5000)

    async with group:
        yield server.server, group, ask


def has_leader(server):
    return any(broker.leader for broker in server.table.cluster_info().broker_addr_table.values())


async def test_a_broker_without_the_line_is_not_registered(tmp_path, caplog):
    async with cluster(tmp_path) as (server, _, ask):
        await until(lambda: "request 103 of 127.0.0.1 refused" in caplog.text, what="the refusal")
        assert not server.table.cluster_info().broker_addr_table
        assert (await ask(None, RequestCode.GET_BROKER_CLUSTER_INFO)).code == 0
        assert b"of-servers" not in (await ask(SERVERS, RequestCode.GET_NAMESRV_CONFIG)).body
        assert (await ask(OPERATOR, RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER)).code == 0
        assert (await ask(SERVERS, *PUT)).code == 0


async def test_a_broker_without_accounts_confirms_no_keys(tmp_path):
    async with cluster(tmp_path, **INNER) as (server, _, ask):
        await until(lambda: has_leader(server), what="the registration")
        assert "no broker with accounts has confirmed" in (await ask(OPERATOR, *PUT)).remark


async def test_the_brokers_check_the_keys_of_operators(tmp_path):
    """One registered broker with accounts must allow a change, and none may reject it."""
    async with cluster(tmp_path, **USERS) as (server, group, ask):
        broker = await group.leader()
        await until(lambda: has_leader(server) and "operator" in broker.metadata.users)
        rule = {"resource": "Topic:Own", "actions": ["Delete"], "decision": "Allow"}
        rules = json.dumps({"subject": "User:app", "policies": [{"entries": [rule]}]})
        for code, fields, body in (
            (3001, {"username": "app"}, UserInfo(username="app", password=APP.secret_key)),
            (3006, {"subject": "User:app"}, rules),
        ):
            port = broker.config.listen_port
            assert (await ask(OPERATOR, code, fields, body.encode(), port)).code == 0
        wipe = RequestCode.WIPE_WRITE_PERM_OF_BROKER, {"brokerName": GROUP}
        delete = RequestCode.DELETE_TOPIC_IN_NAMESRV
        for keys, change, remark in (
            (None, wipe, "needs a signature"),
            (Credentials("operator", "guessed"), wipe, "check signature failed"),
            (Credentials("servers", "guessed"), wipe, "check signature failed"),
            (APP, wipe, "it needs a Super user"),
            (APP, (delete, {"topic": "Other"}), "It needs Delete on Topic:Other"),
            (APP, (delete, {"topic": "Own", "clusterName": "Another"}), "has confirmed your keys"),
            (OPERATOR, (RequestCode.UNREGISTER_BROKER, {}), "serves only brokers that have"),
        ):
            reply = await ask(keys, *change)
            assert (reply.code, remark in reply.remark) == (16, True), reply.remark
        assert (await ask(APP, delete, {"topic": "Own", "clusterName": "RaftCluster"})).code == 0
        assert (await ask(OPERATOR, *wipe)).code == 0

        assert (await ask(None, RequestCode.GET_ROUTEINFO_BY_TOPIC, {"topic": "TBW102"})).code == 0
        assert (await ask(SERVERS, *PUT)).code == 0
        fields = {"cluster": "RaftCluster", "namespace": "a"}
        for code in (206, 219, 224, 311, 312, 313, 319):
            for keys, expected in ((None, 16), (Credentials("app", "guessed"), 16), (APP, 0)):
                assert (await ask(keys, code, fields)).code == expected, (code, keys)
        # A relay without keys reads the ports that another one has stored.
        assert (await ask(SERVERS, PUT[0], PUT[1] | {"namespace": "RELAY_PORTS"})).code == 0
        assert (await ask(None, 219, {"namespace": "RELAY_PORTS"})).code == 0


async def test_a_user_stays_confirmed_only_while_no_broker_responds(monkeypatch):
    """Listing topics or the configuration needs no right, but one broker must confirm the user.

    While no broker responds, the last confirmation of the same request stands.
    """
    users, command = confirmed_users.ConfirmedUsers(None), request(206, {"AccessKey": "a"})
    monkeypatch.setattr(confirmed_users, "_FRESH_MS", 0)
    for reply, expected in ((None, None), ("", ""), (None, ""), ("no", "no"), (None, None)):
        monkeypatch.setattr(users, "_ask", AsyncMock(return_value=reply))
        assert await users.rejection(HOST, command, {}) == expected


@pytest.mark.parametrize(
    ("settings", "is_open"),
    [({}, True), (INNER, False), ({"acl_enable": True}, False), ({"bind_address": "::1"}, False)],
)
def test_which_name_server_is_open(settings, is_open):
    assert NamesrvConfig(**{"bind_address": "0.0.0.0"} | settings).is_open == is_open
    assert not NamesrvConfig().is_open
