"""Each request reaches the nodes that it is for, as often as it was sent."""

import asyncio

import pytest

from ledgermq.remoting import frame
from ledgermq.remoting.bodies.heartbeat import HeartbeatData, ProducerData
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import ONEWAY_FLAG, request
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.access import ADMIN, APP, READER, signed, write_rules
from tests.support.brokers import CLUSTER, GROUP, HOST, Brokers, start_name_server
from tests.support.requests import send_request

from .relays import OwnFiles, relaying


async def test_deleted_account_leaves_each_node_or_the_error_names_it(tmp_path):
    async with (
        OwnFiles(tmp_path, nodes=3, name_servers=1) as group,
        relaying(await group.name_server()) as relayed,
    ):

        async def delete(account, keys=ADMIN, **more):
            fields = {"accessKey": account.access_key, **more}
            reply = await relayed.ask(signed(keys, request(RequestCode.DELETE_ACL_CONFIG, fields)))
            return reply.code, sum(account.access_key in t for t in group.accounts()), reply.remark

        table = group.name_servers[0].server.table
        await until(lambda: len(table.member_group(GROUP).broker_addrs) == 3)
        follower = (await group.followers())[0].config
        # On a busy machine, the relay's first request to the name server can time out.
        await until(lambda: relayed.relay._directory.group_at(relayed.port))
        assert (await relayed.ask(signed(ADMIN, send_request("T")))).code == 0
        assert (await delete(APP, READER))[:2] == (ResponseCode.NO_PERMISSION, 3)
        assert await delete(APP, lmqNode=follower.address) == (0, 2, None)
        assert await delete(APP) == (0, 0, None)

        await group.crash(follower.dleger_self_id)
        await until(lambda: len(table.member_group(GROUP).broker_addrs) == 2)
        code, left, remark = await delete(READER)
        assert (code, left, remark.count(HOST)) == (ResponseCode.SYSTEM_ERROR, 1, 1)
        assert f"{follower.dleger_self_id} at {follower.address}" in remark
        assert (await relayed.ask(signed(ADMIN, request(RequestCode.CLEAN_UNUSED_TOPIC)))).code == 0


@pytest.mark.thorough
async def test_our_mqadmin_changes_the_accounts_of_name_servers_too(tmp_path, monkeypatch):
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ADMIN.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ADMIN.secret_key)
    names = await start_name_server(write_rules(tmp_path / "names").parent, acl=True)
    async with OwnFiles(tmp_path, namesrv_addr=(names.address,)) as group:
        group.name_servers.append(names)
        async with relaying(await group.name_server()) as relayed:
            for account, *where in (APP, "-c", CLUSTER), (READER, "-b", relayed.address):
                name = account.access_key
                await mqadmin("deleteAccessConfig", "-n", relayed.address, "-a", name, *where)
                assert name not in group.accounts()[0]
                assert (name in (tmp_path / "names/plain_acl.yml").read_text()) == ("-b" in where)


@pytest.fixture
async def single(tmp_path):
    async with (
        Brokers(tmp_path, name_servers=1) as group,
        relaying(await group.name_server()) as relayed,
    ):
        await group.create_topic("T")
        yield await group.leader(), relayed


async def test_equal_queries_of_two_threads_both_find_the_message(single):
    _, relayed = single
    await relayed.ask(send_request("T", properties="KEYS\x01k"))
    ext = {"topic": "T", "key": "k", "maxNum": "9", "beginTimestamp": "0", "endTimestamp": "9" * 14}
    queries = (relayed.ask(request(RequestCode.QUERY_MESSAGE, ext)) for _ in range(2))
    assert [reply.code for reply in await asyncio.gather(*queries)] == [0, 0]


async def test_checks_use_the_newest_connection_of_a_producer(single):
    leader, relayed = single
    body = HeartbeatData(client_id="one", producer_data_set=[ProducerData(group_name="p")]).encode()
    found = []
    for port in relayed.port, relayed.port - 2:
        await relayed.ask(request(RequestCode.HEART_BEAT, body=body), f"{HOST}:{port}")
        found += leader.clients.producer_connections("p")
    assert len(found) == len(set(found)) == 2


@pytest.mark.parametrize("form", frame.SerializeType)
async def test_key_of_the_relay_fails_no_send(single, form):
    """A send is repeated without a key if the key would not fit.

    That is so if its first message has over 30 KiB of properties or fills a log file, or if its
    body exceeds 15.5 MiB.
    """

    async def codes(port):
        reader, writer = await asyncio.open_connection(HOST, port)
        found = []
        for text in texts:
            data = frame.encode(send_request("T", properties=text), form)
            writer.write(data.replace(b"~", b"\xff"))
            size = int.from_bytes(await reader.readexactly(4))
            found.append(frame.decode(await reader.readexactly(size)).code)
        writer.close()
        return found

    leader, relayed = single
    texts = ["", "a\x01~", "UNIQ_KEY\x01\x02", "DELAY\x011", "TRAN_MSG\x01true\x02PGROUP\x01p"]
    texts += ["a\x01" + "x" * size for size in range(32_690, 32_770, 10)]
    direct = await codes(leader.config.listen_port)
    assert set(direct) == {ResponseCode.SUCCESS, ResponseCode.MESSAGE_ILLEGAL}
    assert await codes(relayed.port) == direct


async def test_backlog_of_one_way_sends_outlasts_its_client(single, monkeypatch):
    monkeypatch.setattr("ledgermq.proxy.relay.session.WAIT_MS", 1000)
    leader, relayed = single
    reader, writer = await asyncio.open_connection(HOST, relayed.port)
    writer.write(frame.encode(send := send_request("T")))
    await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
    [session] = relayed.relay._sessions.values()
    link, backlog, send.flag = session._active, bytearray(), ONEWAY_FLAG
    write, link.send_bytes = link.send_bytes, lambda data, **_: backlog.extend(data)
    writer.write(frame.encode(send) * 30)
    writer.close()
    await until(lambda: not relayed.relay._sessions)
    while backlog:  # a slow link
        write(bytes(backlog[: (size := 4 + int.from_bytes(backlog[:4]))]))
        del backlog[:size]
        await asyncio.sleep(0.05)
    await until(lambda: leader.reader.max_offset("T", 0) == 31)
