"""A topic's read queues cover its write queues, and its unread messages."""

import json
from operator import attrgetter

import pytest

from ledgermq import Consumer
from ledgermq.broker.consumers.health.backlog import Backlogs
from tests.integration.admin.conftest import CLUSTER, mqadmin
from tests.integration.broker.health.test_backlog import site  # noqa: F401
from tests.support import until
from tests.support.requests import topic_request

# ruff: noqa: F811 (the fixture)

thorough = pytest.mark.thorough


async def counts(site):
    topic = (await site.brokers.leader()).metadata.topics["Wide"]
    return topic.read_queue_nums, topic.write_queue_nums


async def wide(site, **attributes):
    await site.admin.create_topic("Wide", queues=4, attributes=attributes)
    if not attributes:
        await site.admin.reset("stock", "Wide", "latest")


async def test_a_backlog_stays_readable_until_it_is_read(site, caplog):
    await wide(site)
    await site.brokers.send("Wide", queue_id=2)
    await site.admin.create_topic("Wide", queues=1)
    assert "Wide keeps 3 read queues instead of 1, because they have unread" in caplog.text
    assert "hides" not in caplog.text
    assert await counts(site) == (3, 1)
    async with Consumer("stock", "Wide", site.where) as consumer:
        await (await anext(aiter(consumer))).ack()
    said = await mqadmin(*f"updateTopic -n {site.where} -c {CLUSTER} -t Wide -r 1".split())
    assert ("keeps" in said.err, await counts(site)) == (False, (1, 1))


async def test_the_messages_for_a_first_worker_stay_readable(site):
    await site.admin.create_topic("Wide", queues=4)
    await site.brokers.send("Wide", queue_id=2)
    await site.admin.create_topic("Wide", queues=1)
    assert await counts(site) == (3, 1)
    async with Consumer("stock", "Wide", site.where) as consumer:
        await (await anext(aiter(consumer))).ack()
    await site.admin.create_topic("Wide", queues=1)
    assert await counts(site) == (1, 1)


async def read_one(site):
    async with Consumer("stock", "Wide", site.where) as consumer:
        await (await anext(aiter(consumer))).ack()


@pytest.mark.parametrize(
    "change",
    [
        "updateSubGroup -g stock --attributes +hold.unread=false",
        "deleteSubGroup -g stock --yes",
        pytest.param("updateSubGroup -g stock --attributes +health.muted=true", marks=thorough),
        pytest.param("updateTopic -t Wide -a +hold.unread=false", marks=thorough),
    ],
)
async def test_a_backlog_that_is_not_held_stays_readable_until_it_is_read(site, change):
    await wide(site)
    await site.brokers.send("Wide", queue_id=0)
    await read_one(site)
    assert (await mqadmin(*change.split(), "-n", site.where, "-c", CLUSTER)).code == 0
    await site.brokers.send("Wide", queue_id=2)
    await site.admin.create_topic("Wide", queues=1)
    assert await counts(site) == (3, 1)
    await read_one(site)
    await site.admin.create_topic("Wide", queues=1)
    assert await counts(site) == (1, 1)


@thorough
@pytest.mark.parametrize("attributes", [{}, {"keep.unread.for": "tasks"}])
async def test_the_commands_say_what_is_kept(site, tmp_path, attributes):
    await wide(site, **attributes)
    await site.brokers.send("Wide", queue_id=3)
    where, file = ("-n", site.where, "-c", CLUSTER), tmp_path / "topics.json"
    said = await mqadmin("updateTopic", *where, "-t", "Wide", "-r", "2", "-w", "2")
    assert (said.code, "readQueueNums=4, writeQueueNums=2" in said.out) == (0, True)
    assert "keeps 4 read queues instead of 2" in said.err
    file.write_text(json.dumps([{"topicName": "Wide", "readQueueNums": 1, "writeQueueNums": 1}]))
    said = await mqadmin("updateTopicList", *where, "-f", str(file))
    assert (said.code, "keeps 4 read queues instead of 1" in said.err) == (0, True)


async def test_a_tool_of_java_gets_read_queues_for_all_write_queues(site):
    command = topic_request("Wide", 8)
    command.ext["readQueueNums"] = "4"
    reply = await site.brokers.ask(await site.brokers.leader(), command)
    assert (reply.code, await counts(site)) == (0, (8, 8))
    assert reply.remark.endswith("instead of 4, because producers write to them")


@thorough
async def test_a_send_during_the_change_stays_readable(site, monkeypatch):
    await wide(site)
    real = Backlogs.before_change

    async def send_first(backlogs, topic):
        await site.brokers.send("Wide", queue_id=3)
        await real(backlogs, topic)

    monkeypatch.setattr(Backlogs, "before_change", send_first)
    await site.admin.create_topic("Wide", queues=2)
    assert await counts(site) == (4, 2)
    route = site.brokers.name_servers[0].server.table.route
    numbers = attrgetter("read_queue_nums", "write_queue_nums")
    await until(lambda: numbers(route("Wide").queue_datas[0]) == (4, 2))
