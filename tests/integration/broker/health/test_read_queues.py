"""A topic's read queues cover its write queues, and its stored messages."""

import json
from operator import attrgetter

import pytest

from ledgermq import Consumer, Reader
from ledgermq.base.errors import PeerError
from ledgermq.broker.consumers.health.backlog import Backlogs
from ledgermq.broker.log.reader import MessageReader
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


async def test_read_messages_stay_readable_until_a_reduction_is_forced(site, caplog):
    await wide(site)
    await site.brokers.send("Wide", queue_id=2)
    async with Consumer("stock", "Wide", site.where) as consumer:
        await (await anext(aiter(consumer))).ack()
    await site.admin.create_topic("Wide", queues=1)
    assert "Wide keeps 3 read queues instead of 1, because they store messages" in caplog.text
    assert "still take members" in caplog.text
    assert "hides" not in caplog.text
    assert await counts(site) == (3, 1)
    async with Reader(site.where) as reader:
        assert len((await reader.read((await reader.queues("Wide"))[2], 0)).messages) == 1
    said = await mqadmin(*f"updateTopic -n {site.where} -c {CLUSTER} -t Wide -r 1 --force".split())
    assert ("keeps" in said.err, await counts(site)) == (False, (1, 1))


async def test_a_forced_reduction_names_the_hidden_backlog_and_outlasts_other_changes(site, caplog):
    await wide(site)
    await site.brokers.send("Wide", queue_id=2)
    await site.admin.create_topic("Wide", queues=1, force=True)
    assert "hides 1 unread messages of Wide" in caplog.text
    await site.admin.create_topic("Wide", writable=False)
    assert await counts(site) == (1, 1)
    await site.admin.create_topic("Wide", queues=2)
    assert await counts(site) == (2, 2)


async def test_only_a_forced_change_removes_priority_levels_with_messages(site):
    await site.admin.create_topic("Wide", priorities=4)
    await site.brokers.send("Wide", queue_id=2)
    await site.admin.create_topic("Wide", priorities=3)
    assert await counts(site) == (4, 3)
    await site.admin.create_topic("Wide", priorities=2, force=True)
    assert await counts(site) == (2, 2)


async def test_a_queue_is_removed_once_its_messages_are_known_to_have_expired(site, monkeypatch):
    async def unknown(_reader, _topic, _queue_id):
        raise PeerError(1, "the archive does not respond")

    async def expired(reader, topic, queue_id):
        return reader.max_offset(topic, queue_id)

    await site.admin.create_topic("Wide", queues=4)
    await site.brokers.send("Wide", queue_id=3)
    command = topic_request("Wide", 1)
    command.ext["force"] = "false"  # as RocketMQ 5's tools send it
    for first_offset, reads in (MessageReader.first_offset, 4), (unknown, 4), (expired, 1):
        monkeypatch.setattr(MessageReader, "first_offset", first_offset)
        reply = await site.brokers.ask(await site.brokers.leader(), command)
        assert (reply.code, await counts(site)) == (0, (reads, 1))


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
    said = await mqadmin("updateTopicList", *where, "-f", str(file), "--force")
    assert (said.code, "keeps" in said.err, await counts(site)) == (0, False, (1, 1))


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
