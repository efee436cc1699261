"""Queries by key and by id at real brokers say when their result is incomplete."""

import asyncio

from ledgermq import Admin, Producer
from ledgermq.broker.key_index.index_view import IndexView
from ledgermq.client.admin.messages import by_key
from ledgermq.client.admin.session import Session
from tests.support import until

from .conftest import GROUP, SECOND, mqadmin


async def fill(name_server, count):
    """Send so many messages with the key k to each broker group; return an id of each group."""
    async with Admin(name_server) as admin, Producer("P", name_server) as producer:
        await admin.create_topic("T", queues=1)
        sent = [await producer.send("T", "x", keys=["k"]) for _ in range(2 * count)]
    return {one.queue.broker_name: one.msg_id for one in sent}


async def stop(name_server, group):
    await group.stop()
    async with Session([name_server]) as session:

        async def has_left():
            return len((await session.route("T")).broker_datas) == 1

        await until(has_left)


async def test_limit_is_reported(name_server, groups):
    await fill(name_server, 65)
    query = "queryMsgByKey", "-n", name_server, "-t", "T", "-k", "k", "--json", "-m", "500"
    result = await mqadmin(*query)
    assert (result.code, len(result.json)) == (0, 128)
    assert f"incomplete: {GROUP}, {SECOND} may have older messages" in result.err
    raised = "-c", "RaftCluster", "-k", "maxMsgsNumBatch", "-v", "65"
    assert (await mqadmin("updateBrokerConfig", "-n", name_server, *raised)).code == 0
    result = await mqadmin(*query)
    assert (result.code, len(result.json), result.err) == (0, 130, "")


async def test_missing_group_is_reported_until_it_is_retired(name_server, groups):
    ids, where = await fill(name_server, 1), ("-n", name_server, "-t", "T")
    await stop(name_server, groups[SECOND])
    result = await mqadmin("queryMsgByKey", *where, "-k", "k")
    assert (result.code, ids[GROUP] in result.out) == (1, True)
    assert f"incomplete: the broker group {SECOND} is down" in result.err
    for command in ("queryMsgByUniqueKey", "queryMsgById"):
        assert (await mqadmin(command, *where, "-i", ids[GROUP])).code == 0
        assert f"{SECOND} is down" in (await mqadmin(command, *where, "-i", ids[SECOND])).err
    lost = await mqadmin("retireGroup", "-n", name_server, "-b", SECOND, "--lost", "--yes")
    assert lost.code == 0, lost.err

    async def is_complete():
        return (await mqadmin("queryMsgByKey", *where, "-k", "k")).code == 0

    await until(is_complete)


async def test_query_by_id_takes_the_printed_id(name_server, groups):
    await fill(name_server, 0)
    sent = await mqadmin("sendMessage", "-n", name_server, "-t", "T", "-p", "hello")
    msg_id = sent.out.split()[-1]
    for topic in ((), ("-t", "T")):
        found = await mqadmin("queryMsgById", "-n", name_server, "-i", msg_id, *topic)
        assert (found.code, "hello" in found.out) == (0, True), found.err
        unknown = await mqadmin("queryMsgById", "-n", name_server, "-i", "F" * 32, *topic)
        assert "no message FFFF" in unknown.err


async def test_index_that_is_behind_finds_only_ids(name_server, groups, monkeypatch):
    ids, where = await fill(name_server, 1), ("-n", name_server, "-t", "T")
    catch_up = IndexView.catch_up

    async def times_out(view):
        return not await catch_up(view)

    monkeypatch.setattr(IndexView, "catch_up", times_out)
    for query in (("queryMsgByKey", "-k", "k"), ("queryMsgByUniqueKey", "-i", "F" * 32)):
        result = await mqadmin(*query, *where)
        assert (result.code, "the key index is behind" in result.err) == (1, True)
    assert (await mqadmin("queryMsgByUniqueKey", *where, "-i", ids[GROUP])).code == 0


async def test_equal_queries_at_once_are_complete(name_server, groups):
    await fill(name_server, 1)
    async with Session([name_server]) as session:
        results = await asyncio.gather(*(by_key(session, "T", "k", 9) for _ in range(5)))
    assert [len(found) for found in results] == [2] * 5
