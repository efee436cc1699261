"""The warning of commands and `Admin` that a change of a topic reorders keys."""

import json
from unittest.mock import AsyncMock

import pytest

from ledgermq import Admin
from ledgermq.client.admin.reordering import QueueChange, moves_keys
from ledgermq.client.admin.session import Session
from ledgermq.remoting.bodies.registration import TopicConfig
from tests.support import until

from .conftest import CLUSTER, GROUP, mqadmin

OPEN, CLOSED = TopicConfig(write_queue_nums=4), TopicConfig(write_queue_nums=4, perm=4)
LEVELS = TopicConfig(write_queue_nums=4, attributes={"message.type": "PRIORITY"})
WARNING = "To keep their order, use: mqadmin spreadTopic -t T"


@pytest.mark.parametrize(
    ("total", "changes", "expected"),
    [
        pytest.param(0, [(None, 4)], False, id="new topic"),
        pytest.param(8, [(OPEN, 4), (OPEN, 4)], False, id="same queues"),
        pytest.param(4, [(OPEN, 8)], True, id="more queues"),
        pytest.param(4, [(OPEN, 2)], True, id="fewer queues"),
        pytest.param(4, [(OPEN, 4), (None, 4)], True, id="another group"),
        pytest.param(8, [(OPEN, 0)], True, id="one of two groups closed"),
        pytest.param(4, [(OPEN, 0), (CLOSED, 4)], True, id="groups exchanged"),
        pytest.param(8, [(OPEN, 0), (OPEN, 0)], False, id="whole topic closed"),
        pytest.param(0, [(CLOSED, 4), (CLOSED, 4)], False, id="whole topic opened"),
        pytest.param(4, [(LEVELS, 8)], False, id="priorities"),
    ],
)
def test_moves_keys(total, changes, expected):
    assert moves_keys(total, [QueueChange(*change) for change in changes]) is expected


async def test_commands_and_admin_warn(groups, name_server, name_server_app, tmp_path, caplog):
    def queues():
        route = name_server_app.server.table.route("T")
        return route and [q.write_queue_nums * (q.perm == 6) for q in route.queue_datas]

    async def warns(*words, then):
        result = await mqadmin(*words, "-n", name_server)
        assert result.code == 0, result.err
        await until(lambda: queues() == then, what="the new route")
        return WARNING in result.err

    first = ("-b", (await groups[GROUP].leader()).config.address)
    assert not await warns("updateTopic", *first, "-t", "T", "-w", "2", then=[2])
    assert not await warns("updateTopic", *first, "-t", "T", "-w", "8", then=[8]), "it is empty"
    await groups[GROUP].send("T")
    assert not await warns("updateTopic", *first, "-t", "T", then=[8])
    assert await warns("updateTopic", "-c", CLUSTER, "-t", "T", then=[8, 8])
    assert await warns("updateTopicPerm", *first, "-t", "T", "-p", "4", then=[0, 8])
    file = tmp_path / "topics.json"
    file.write_text(json.dumps([{"topicName": "T", "writeQueueNums": 16, "perm": 6}]))
    assert await warns("updateTopicList", *first, "-f", str(file), then=[16, 8])
    async with Admin(name_server) as admin:
        await admin.create_topic("T", queues=8)
    assert WARNING in caplog.text
    assert not await warns("deleteTopic", "-c", CLUSTER, "-t", "T", then=None)


async def test_a_route_that_lags_behind_the_brokers_causes_no_warning(
    groups, name_server, name_server_app, monkeypatch
):
    table, where = name_server_app.server.table, ("-c", CLUSTER, "-t", "T", "-n", name_server)
    await mqadmin("updateTopic", *where, "-w", "16")
    await until(lambda: (route := table.route("T")) and len(route.queue_datas) == 2)
    await groups[GROUP].send("T")
    monkeypatch.setattr(Session, "route", AsyncMock(return_value=table.route("T")))
    assert WARNING in (await mqadmin("updateTopic", *where, "-w", "8")).err
    deleted = await mqadmin("deleteTopic", *where)
    assert (deleted.code, deleted.err) == (0, "mqadmin: this deletes 1 stored message of T\n")


async def test_permission_changes_at_the_groups_that_have_the_topic(
    groups, name_server, name_server_app
):
    def perms():
        route = name_server_app.server.table.route("T")
        return route and [queues.perm for queues in route.queue_datas]

    where = ("-n", name_server, "-t", "T")
    missing = await mqadmin("updateTopicPerm", *where, "-c", CLUSTER, "-p", "6")
    assert (missing.code, f"{CLUSTER} has no topic T" in missing.err) == (1, True)
    address = (await groups[GROUP].leader()).config.address
    await mqadmin("updateTopic", *where, "-b", address, "-p", "4")
    await until(lambda: perms() == [4])
    refused = await mqadmin("spreadTopic", *where, "-c", CLUSTER)
    advised = await mqadmin(*refused.err.partition("first: mqadmin")[2].split(), "-n", name_server)
    assert advised.code == 0, refused.err + advised.err
    await until(lambda: perms() == [6])
