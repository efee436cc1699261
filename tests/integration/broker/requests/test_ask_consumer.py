"""Requests 307 and 309, which the broker passes on to a consumer."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq.base.errors import ConnectionLostError, RequestTimeoutError
from ledgermq.broker.requests.consumers import ask_consumer
from ledgermq.broker.state.clients import ClientTable
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.message import decode_records
from ledgermq.remoting.registry import ProcessorRegistry
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker
from tests.unit.broker.fakes import Bench, FakeConnection

CONSUMER = {"consumerGroup": "CG", "clientId": "c"}
BEAT = HeartbeatData(client_id="c", consumer_data_set=[ConsumerData(group_name="CG")])


class Consumer:
    """A consumer that stores the requests it receives, and answers all of them alike."""

    def __init__(self, broker: StandaloneBroker) -> None:
        self.questions: list[RemotingCommand] = []
        registry = ProcessorRegistry()
        for code in (307, 309):
            registry.add(code, self._answer)
        self.client = RemotingClient(registry)
        self._broker = broker

    def _answer(self, _connection: Connection, command: RemotingCommand) -> RemotingCommand:
        self.questions.append(command)
        return response(0, "as asked", {"a": "b"}, b"{{}:1}")

    async def join(self) -> None:
        beat = request(34, {}, BEAT.encode())
        reply = await self.client.request(self._broker.app.config.address, beat, 8000)
        assert reply.code == 0


def signed(command: RemotingCommand) -> RemotingCommand:
    """The request of an operator with keys, which the consumer must not get to see."""
    Credentials("operator", "secret-1").sign(command)
    return command


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[StandaloneBroker]:
    async with StandaloneBroker(tmp_path) as broker:
        yield broker


async def test_running_info(broker: StandaloneBroker) -> None:
    consumer = Consumer(broker)
    absent = await broker.ask(request(307, CONSUMER))
    assert (absent.code, absent.remark) == (1, "The Consumer <CG> <c> not online")
    await consumer.join()
    reply = await broker.ask(signed(request(307, CONSUMER | {"jstackEnable": "true"})))
    assert (reply.code, reply.remark, reply.ext) == (0, "as asked", {"a": "b"})
    assert reply.body == b"{{}:1}", "Java's JSON dialect is passed on unchanged"
    assert [q.ext for q in consumer.questions] == [CONSUMER | {"jstackEnable": "true"}]
    await consumer.client.close()


async def test_consume_directly(broker: StandaloneBroker) -> None:
    consumer = Consumer(broker)
    await consumer.join()
    await broker.create_topic("T")
    sent = await broker.ask(send_request("T", b"again"))
    message = CONSUMER | {"msgId": sent.ext["msgId"]}
    assert (await broker.ask(signed(request(309, dict(message))))).code == 0
    (question,) = consumer.questions
    assert question.ext == message | {"brokerName": "broker-a"}
    assert [m.body for m in decode_records(question.body)] == [b"again"]
    gone = message | {"msgId": sent.ext["msgId"][:-2] + "01"}
    assert (await broker.ask(request(309, gone))).code == 1
    assert (await broker.ask(request(309, CONSUMER))).code == 29
    await consumer.client.close()


class Silent(FakeConnection):
    """A consumer that does not answer."""

    def __init__(self, error: Exception) -> None:
        super().__init__()
        self._error = error

    async def request(self, _command: RemotingCommand, _timeout_ms: int) -> RemotingCommand:
        await asyncio.sleep(0)
        raise self._error


@pytest.mark.parametrize(
    ("error", "version", "code"),
    [
        pytest.param(RequestTimeoutError("c", 307, 10_000), 62, 207, id="silent"),
        pytest.param(RequestTimeoutError("c", 307, 10_000), 61, 1, id="too old to answer"),
        pytest.param(ConnectionLostError("c", "closed"), 399, 1, id="gone"),
    ],
)
async def test_consumer_without_answer(error: Exception, version: int, code: int) -> None:
    bench, clients = Bench(), ClientTable[Connection]()
    silent: Connection = Silent(error)  # type: ignore[assignment]
    who = {"address": "10.0.0.9:1", "language": "JAVA", "version": version}
    clients.heartbeat(silent, BEAT, now_ms=0, **who)  # type: ignore[arg-type]
    bench.serve(ask_consumer, clients=clients)
    assert (await bench.refusal(307, CONSUMER)).code == code
