"""A client logs one warning when an outage begins, and one when it ends."""

import asyncio

import pytest

from ledgermq import Consumer, Reject, TransactionProducer
from ledgermq.client.consumer.pull import assignment, member
from ledgermq.client.routing import instance
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import response
from ledgermq.remoting.names import DEFAULT_TOPIC, SELF_TEST_TOPIC
from tests.support import until

PULL = RequestCode.PULL_MESSAGE


@pytest.fixture(autouse=True)
def quick_retries(cluster, monkeypatch):
    cluster.topics["T"] = 8
    cluster.broker.max_hold_s = 60
    monkeypatch.setattr(instance, "MISSING_REFRESH_S", 0.01)
    monkeypatch.setattr(instance, "ROUTE_REFRESH_S", 600)
    monkeypatch.setattr(assignment, "_MAX_RETRY_PAUSE_S", 0.1)


async def pulling(cluster):
    await until(lambda: len({pull.ext["queueId"] for pull in cluster.broker.requests(PULL)}) == 8)


async def test_consumer_of_many_queues(cluster, caplog):
    servers = [cluster.broker, *cluster.name_servers]
    async with Consumer("cg", "T", cluster.nameserver) as consumer:
        await pulling(cluster)
        for _ in range(2):
            for server in servers:
                await server.stop()
            queues = consumer._member.assignments.values()
            await until(lambda: all(q._pause_s == 0.1 for q in queues) and caplog.messages)  # noqa: B023
            for server in servers:
                await server.start()
            await until(lambda: "recovered" in caplog.text)
            begin, end = caplog.messages
            assert begin.endswith("Retrying until it succeeds")
            assert end.startswith('Consumer "cg": recovered after')
            caplog.clear()


async def test_idle_transaction_producer(cluster, caplog):
    del cluster.topics[DEFAULT_TOPIC]
    async with TransactionProducer("pg", cluster.nameserver, check=bool):
        [server] = cluster.name_servers
        code = RequestCode.GET_ROUTEINFO_BY_TOPIC
        server.refuse(code, ResponseCode.SYSTEM_BUSY, "starting", times=5)
        cluster.topics[SELF_TEST_TOPIC] = 1
        await until(lambda: cluster.broker.producers)
    begin, end = caplog.messages
    assert "routes not refreshed" in begin
    assert "recovered" in end


async def test_route_that_keeps_failing_is_one_outage(cluster, caplog):
    [server], code = cluster.name_servers, RequestCode.GET_ROUTEINFO_BY_TOPIC

    def fail_every_second_request(*_):
        is_failure = server.count(code) % 2
        return response(ResponseCode.SYSTEM_BUSY if is_failure else ResponseCode.TOPIC_NOT_EXIST)

    async with Consumer("cg", {"A": "*", "B": "*"}, cluster.nameserver):
        caplog.clear()
        server.hooks[code], before = fail_every_second_request, server.count(code)
        await until(lambda: server.count(code) > before + 8)
    [warning] = caplog.messages
    assert "routes not refreshed" in warning


async def test_lasting_rejection_is_logged_once_and_hides_no_outage(cluster, caplog):
    cluster.broker.refuse(PULL, ResponseCode.NO_PERMISSION, "not readable")
    async with Consumer("cg", "T", cluster.nameserver):
        await until(lambda: cluster.broker.count(PULL) > 16)
        [rejection] = [text for text in caplog.messages if "topic=T," in text]
        assert "not readable" in rejection
        cluster.broker.refuse(PULL, ResponseCode.SERVICE_NOT_AVAILABLE, "stopping")
        await until(lambda: "stopping" in caplog.text)


async def test_close_warns_once_for_all_queues(cluster, caplog, monkeypatch):
    monkeypatch.setattr(member, "_COMMIT_TIMEOUT_MS", 50)
    async with Consumer("cg", "T", cluster.nameserver):
        await pulling(cluster)
        cluster.broker.silent.add(RequestCode.UPDATE_CONSUMER_OFFSET)
    assert caplog.text.count("not committed") == 1


async def test_messages_that_cannot_be_sent_back_share_a_warning(cluster, caplog):
    code = RequestCode.CONSUMER_SEND_MSG_BACK
    cluster.broker.refuse(code, ResponseCode.NO_PERMISSION, "not writable")
    for queue in range(4):
        cluster.put("T", queue, b"x")
    async with Consumer("cg", "T", cluster.nameserver, start="earliest") as consumer:
        running = asyncio.create_task(consumer.run(lambda _: Reject))
        await until(lambda: cluster.broker.count(code) >= 4 and not consumer._settlement.sending)
    await running
    assert caplog.text.count("not sent back") == 1


async def test_unconfirmed_transactions_share_a_warning_until_one_is_confirmed(cluster, caplog):
    async with TransactionProducer("pg", cluster.nameserver, check=bool) as producer:
        for code in (ResponseCode.NO_PERMISSION, ResponseCode.SUCCESS) * 2:
            cluster.broker.refuse(RequestCode.END_TRANSACTION, code, "")
            for _ in range(3):
                async with producer.begin("T", b"x"):
                    pass
    assert caplog.text.count("is not confirmed") == 2
