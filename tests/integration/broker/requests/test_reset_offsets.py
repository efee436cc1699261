"""Requests 222, 223 and 314, which change or show the offsets of groups."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq.remoting.bodies.consumer import ConsumerStatusBody, ResetOffsetBody
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.forwarding import HOP_FIELD
from ledgermq.remoting.registry import ProcessorRegistry
from tests.support import until
from tests.support.standalone import StandaloneBroker

QUEUE = MessageQueue(broker_name="broker-a", queue_id=0, topic="T")
STORED = b'{"offsetTable":{{"brokerName":"broker-a","queueId":0,"topic":"T"}:%d}}'


class Consumer:
    """A consumer that stores the requests it receives and is at offset 3."""

    def __init__(self, broker: StandaloneBroker, client_id: str, language: str = "JAVA") -> None:
        self.received: list[RemotingCommand] = []
        registry = ProcessorRegistry()
        registry.add(220, self._store)
        registry.add(221, self._status)
        registry.add(40, lambda *_: None)
        self.client = RemotingClient(registry)
        self._broker = broker
        self._id, self._language = client_id, language

    def _store(self, _connection: Connection, command: RemotingCommand) -> None:
        self.received.append(command)

    def _status(self, _connection: Connection, _command: RemotingCommand) -> RemotingCommand:
        return response(0, body=ConsumerStatusBody(message_queue_table={QUEUE: 3}).encode())

    async def join(self) -> None:
        topics = [SubscriptionData(topic="T")]
        data = ConsumerData(group_name="CG", subscription_data_set=topics)
        beat = HeartbeatData(client_id=self._id, consumer_data_set=[data])
        command = request(34, {}, beat.encode())
        command.language = self._language
        assert (await self.client.request(self._broker.app.config.address, command, 9000)).code == 0


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[StandaloneBroker]:
    """A broker with five messages, of which the group CG has read three."""
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        for _ in range(5):
            await broker.send("T")
        await broker.create_group("CG")
        await broker.commit(3)
        yield broker


def committed(broker: StandaloneBroker, group: str = "CG") -> int | None:
    return broker.app.node.query_offset(group, "T", 0)


@pytest.mark.parametrize(
    ("fields", "offset"),
    [
        pytest.param({"timestamp": "0", "isForce": "false"}, 0, id="back"),
        pytest.param({"timestamp": "-1", "isForce": "true"}, 5, id="skip the backlog"),
        pytest.param({"timestamp": "-1", "isForce": "false"}, 3, id="skips only if forced"),
        pytest.param({"timestamp": "0", "queueId": "0", "offset": "2"}, 2, id="one queue"),
        pytest.param({"timestamp": "0", "queueId": "0", "offset": "99"}, 5, id="past the end"),
    ],
)
async def test_reset_tells_the_members_their_new_offsets(
    broker: StandaloneBroker, fields: dict[str, str], offset: int
) -> None:
    consumers = [Consumer(broker, "a"), Consumer(broker, "b", "CPP")]
    for consumer in consumers:
        await consumer.join()
    reply = await broker.done(222, {"topic": "T", "group": "CG", **fields})
    assert reply.body == STORED % offset
    assert committed(broker) == offset
    await until(lambda: all(c.received for c in consumers))
    in_java, in_c = (c.received[0] for c in consumers)
    assert (in_java.body, in_java.is_oneway) == (STORED % offset, True)
    assert in_java.ext["group"] == "CG"
    assert in_c.body == (
        b'{"offsetTable":[{"topic":"T","brokerName":"broker-a","queueId":0,"offset":%d}]}' % offset
    )
    assert ResetOffsetBody.decode(in_java.body).offset_table == {QUEUE: offset}
    for consumer in consumers:
        await consumer.client.close()


async def test_consumers_get_one_reset_when_followers_forward_the_same_request(
    broker: StandaloneBroker,
) -> None:
    consumer = Consumer(broker, "a")
    await consumer.join()
    fields = {"topic": "T", "group": "CG", "timestamp": "0", "isForce": "true"}
    for more in ({HOP_FIELD: "1"}, {}, {HOP_FIELD: "1"}):
        assert (await broker.done(222, fields | more)).body == STORED % 0
    await broker.done(222, fields | {"timestamp": "-1"})
    await until(lambda: len(consumer.received) == 2)
    assert [c.body for c in consumer.received] == [STORED % 0, STORED % 5]
    await consumer.client.close()


async def test_reset_of_a_group_without_members(broker: StandaloneBroker) -> None:
    """Also when Java's mqadmin sends it to each write alias."""
    fields = {"topic": "T", "group": "CG", "timestamp": "0", "isForce": "true"}
    for more in ({}, {HOP_FIELD: "1"}):
        assert (await broker.done(222, fields | more)).body == STORED % 0
    assert committed(broker) == 0


@pytest.mark.parametrize("forwarded", [{}, {HOP_FIELD: "1"}], ids=["direct", "through a follower"])
async def test_the_same_reset_after_progress_is_done_again(
    broker: StandaloneBroker, forwarded: dict[str, str]
) -> None:
    consumer = Consumer(broker, "a")
    await consumer.join()
    fields = {"topic": "T", "group": "CG", "timestamp": "0", "isForce": "true"}
    for more in ({}, forwarded):
        await broker.commit(3)
        await broker.done(222, fields | more)
        assert committed(broker) == 0
    await until(lambda: len(consumer.received) == 2)
    await consumer.client.close()


@pytest.mark.parametrize(
    ("topic", "group", "code"),
    [("T", "Unknown", 206), ("Unknown", "CG", 17), ("RMQ_SYS_LEDGERMQ_META", "CG", 16)],
)
async def test_refusals(broker: StandaloneBroker, topic: str, group: str, code: int) -> None:
    fields = {"topic": topic, "group": group, "timestamp": "0", "isForce": "true"}
    assert (await broker.ask(request(222, fields))).code == code
    assert committed(broker) == 3


async def test_status_of_the_members(broker: StandaloneBroker) -> None:
    fields = {"topic": "T", "group": "CG"}
    assert (await broker.ask(request(223, fields))).code == 1
    consumer = Consumer(broker, "a")
    await consumer.join()
    reply = await broker.done(223, fields)
    assert (
        b'"consumerTable":{"a":{{"brokerName":"broker-a","queueId":0,"topic":"T"}:3}}' in reply.body
    )
    assert (await broker.ask(request(223, fields | {"clientAddr": "other"}))).code == 1
    await consumer.client.close()


@pytest.mark.parametrize("topic", ["T", ""])
async def test_clone(broker: StandaloneBroker, topic: str) -> None:
    await broker.done(314, {"srcGroup": "CG", "destGroup": "New", "topic": topic})
    assert committed(broker, "New") == 3
    assert "New" in broker.app.metadata.groups
