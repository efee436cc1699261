"""What other writers and consumers do to a topic while it is deleted and restored."""

from contextlib import asynccontextmanager

import pytest

from ledgermq import Consumer, SimpleConsumer, TransactionProducer
from ledgermq.admin.restore import filling, target
from ledgermq.broker.delivery import delay_rules
from ledgermq.broker.state.topics import WHEEL_SPANS
from ledgermq.client.errors import AdminError
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import parse_offset_msg_id
from ledgermq.remoting.names import WHEEL_TOPIC
from tests.support import until
from tests.support.requests import send_request, topic_request

from . import test_restore_topic
from .conftest import CLUSTER, GROUP, mqadmin
from .test_restore_topic import fill, now, stored

shop, short_waits = test_restore_topic.shop, test_restore_topic.short_waits
thorough = pytest.mark.thorough


@pytest.fixture(autouse=True)
def short_deferrals(monkeypatch):
    monkeypatch.setattr(delay_rules, "_MIN_DEFERRAL_MS", 50)
    monkeypatch.setattr(delay_rules, "MAX_DEFERRAL_MS", 50)


async def interrupt(shop, monkeypatch, line="restoreTopic -t T"):
    """Run a restore until all its messages are stored, and leave the topic closed."""

    async def fail(*_):
        raise AdminError("interrupted", "")

    with monkeypatch.context() as patch:
        patch.setattr(filling.Filling, "put_offsets", fail)
        assert "interrupted" in (await shop.run(line, code=1)).err


async def ask(shop, command):
    return await shop.groups[GROUP].ask(await shop.groups[GROUP].leader(), command)


async def bodies(shop, topic="T"):
    return sorted(body for queue in (await stored(shop, topic)).values() for body, _, _ in queue)


async def wait_for_deferrals(shop, count):
    reader = (await shop.groups[GROUP].leader()).engine.reader

    def copies():
        return sum(reader.max_offset(WHEEL_TOPIC, q) for q in range(3 * WHEEL_SPANS))

    first = copies()
    await until(lambda: copies() >= first + count, what="deferred messages")


async def test_delays_and_commits_wait_until_the_topic_is_open(shop, monkeypatch):
    group = shop.groups[GROUP]
    await group.send("T", b"stored")
    producer = TransactionProducer("tx", shop.name_server, check=lambda _: None)
    async with producer, producer.begin("T", "committed"):
        await shop.producer.send("T", "delayed", delay=3600)
        await shop.admin.delete_topic("T")
        await interrupt(shop, monkeypatch)
    rules = (await group.leader()).requests.delivery.rules
    clock = rules.now_ms
    monkeypatch.setattr(rules, "now_ms", lambda: clock() + 3_600_000)
    await wait_for_deferrals(shop, 60)
    assert (await group.leader()).engine.reader.max_offset("T", 0) == 1
    assert "do not send them again" in (await shop.run("restoreTopic -t T")).out

    async def has_all():
        return await bodies(shop) == [b"committed", b"delayed", b"stored"]

    await until(has_all, what="the deferred messages")


@thorough
async def test_dead_letters_wait_until_their_topic_is_open(shop, monkeypatch):
    group, letters = shop.groups[GROUP], "%DLQ%stock"

    async def send_back(body):
        sent = await ask(shop, send_request("T", body, queue_id=1))
        offset = str(parse_offset_msg_id(sent.ext["msgId"]).offset)
        fields = {"offset": offset, "group": "stock", "delayLevel": "-1"}
        assert (await ask(shop, request(RequestCode.CONSUMER_SEND_MSG_BACK, fields))).code == 0

    await shop.run(f"updateSubGroup -c {CLUSTER} -g stock -r 0")
    await shop.create("P")
    await send_back(b"archived")
    await shop.run(f"deleteTopic -c {CLUSTER} -t {letters} --yes")
    await interrupt(shop, monkeypatch, f"restoreTopic -t {letters}")
    await send_back(b"sent back")
    assert (await ask(shop, send_request("%RETRY%stock", b"resent", reconsume_times=99))).code == 0
    await group.send("P", b"popped")
    async with SimpleConsumer("stock", "P", shop.name_server, start="earliest") as consumer:
        await until(lambda: consumer.receive(invisible=1), what="the pop")
    popped = (await group.leader()).requests.popped
    await until(lambda: popped.is_idle, what="the redelivery")
    await shop.run(f"restoreTopic -t {letters}")

    async def has_all():
        return await bodies(shop, letters) == [b"archived", b"popped", b"resent", b"sent back"]

    await until(has_all, what="the deferred dead letters")


@thorough
async def test_nobody_else_opens_or_changes_the_topic(shop, monkeypatch):
    await fill(shop, 4)
    before = await stored(shop)
    await shop.admin.delete_topic("T")
    await interrupt(shop, monkeypatch)
    for command in (topic_request("T", 2), topic_request("T", 1, perm=0), send_request("T")):
        assert "T is being restored" in (await ask(shop, command)).remark
    assert "repeat it" in (await shop.run(f"updateTopic -b {GROUP} -t T", code=1)).err
    await shop.admin.delete_topic("T")
    await shop.run("restoreTopic -t T")
    assert await stored(shop) == before
    assert (await shop.metadata(GROUP)).topics["T"].attributes == {}


@asynccontextmanager
async def running(shop, group):
    async with Consumer(group, "T", shop.name_server, start="earliest"):
        clients = (await shop.groups[GROUP].leader()).requests.clients
        await until(lambda: group in clients.groups_of_topic("T"), what="the heartbeat")
        yield


@thorough
@pytest.mark.parametrize("options", ["--offsets", "--until {time}"])
async def test_a_running_consumer_is_refused_unless_the_offsets_stay(shop, options):
    await fill(shop, 4)
    line = "restoreTopic -t T " + options.format(time=await now())
    async with running(shop, "stock"):
        await shop.join("stock")
        await shop.admin.delete_topic("T")
        assert "stock has a running consumer of T" in (await shop.run(line, code=1)).err
        assert "T" not in (await shop.metadata(GROUP)).topics
    await shop.run(line)
    async with running(shop, "stock"):
        await shop.admin.delete_topic("T")
        await shop.run("restoreTopic -t T")


@thorough
async def test_no_offset_of_the_deleted_topic_counts_in_the_restored_one(shop, monkeypatch):
    await fill(shop, 10)
    for name in ("stopped", "late", "deleted"):
        await shop.run(f"updateSubGroup -c {CLUSTER} -g {name}")
    for name in ("stopped", "deleted"):
        await shop.admin.reset(name, "T", "latest")
    await shop.admin.delete_topic("T")
    await shop.run(f"deleteSubGroup -c {CLUSTER} -g deleted --yes")
    await interrupt(shop, monkeypatch)
    fields = {"consumerGroup": "late", "topic": "T", "queueId": "0", "commitOffset": "3"}
    assert (await ask(shop, request(RequestCode.UPDATE_CONSUMER_OFFSET, fields))).code == 0
    await shop.run("restoreTopic -t T")
    metadata = await shop.metadata(GROUP)
    assert [metadata.offset(name, "T", 0) for name in ("stopped", "late")] == [0, 0]
    assert "deleted" not in metadata.groups


@thorough
async def test_queries_find_no_message_of_the_deleted_topic(shop):
    async def lists_one(line):
        rows = (await shop.run(line, code=None)).lines
        return len([row for row in rows if not row.startswith("#")]) == 1

    sent = await ask(shop, send_request("T", properties="KEYS\x01order-1\x02"))
    offset = str(parse_offset_msg_id(sent.ext["msgId"]).offset)
    await shop.admin.delete_topic("T")
    await shop.run("restoreTopic -t T")
    viewed = await ask(shop, request(RequestCode.VIEW_MESSAGE_BY_ID, {"offset": offset}))
    assert (viewed.code, "was deleted" in viewed.remark) == (ResponseCode.SYSTEM_ERROR, True)
    line = "queryMsgByKey -t T -k order-1"
    await until(lambda: lists_one(line), what="only the restored message")


@thorough
async def test_a_topic_that_an_operator_had_closed_is_restored(shop):
    await fill(shop, 4)
    before = await stored(shop)
    assert (await ask(shop, topic_request("T", 2, perm=0))).code == 0
    await shop.admin.delete_topic("T")
    assert "had permission 0" in (await shop.run("restoreTopic -t T")).err
    assert await stored(shop) == before


@thorough
@pytest.mark.parametrize("is_deleted", [False, True])
async def test_an_unfinished_restore_of_the_last_release_is_known(shop, monkeypatch, is_deleted):
    await fill(shop, 4)
    before = await stored(shop)
    await shop.admin.delete_topic("T")
    send = target.Target._send

    async def send_one(self, queue, batch):
        await send(self, queue, batch[:1])
        raise AdminError("interrupted", "")

    with monkeypatch.context() as patch:
        patch.setattr(target, "additions", lambda _: [])
        patch.setattr(target.Target, "_send", send_one)
        await shop.run("restoreTopic -t T", code=1)
    assert not (await shop.metadata(GROUP)).topics["T"].is_restoring
    if is_deleted:
        await shop.admin.delete_topic("T")
    await shop.run("restoreTopic -t T")
    assert await stored(shop) == before


@pytest.mark.parametrize("time", ["1798360930958000", "9" * 19, "9" * 20, "0001-01-01T00:00", "²"])
async def test_an_impossible_time_is_one_error(time):
    result = await mqadmin("restoreTopic", "-n", "127.0.0.1:1", "-t", "T", "--until", time)
    assert result.code == 1
    assert "is not a valid time" in result.err or "is not in the past" in result.err
