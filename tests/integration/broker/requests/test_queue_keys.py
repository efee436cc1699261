"""Maps whose keys are queues: each program gets the form that it can parse."""

import pytest

from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.bodies.stats import BrokerConsumeStats, MessageQueue
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import request, response
from ledgermq.remoting.registry import ProcessorRegistry
from tests.support.requests import topic_request
from tests.support.standalone import StandaloneBroker

INFO = ConsumerRunningInfo(mq_table={MessageQueue(topic="T"): ProcessQueueInfo(commit_offset=1)})
OFFSET = {"consumerGroup": "G", "topic": "T", "queueId": "0", "commitOffset": "0"}
QUESTIONS = {
    Code.GET_TOPIC_STATS_INFO: {"topic": "T"},
    Code.GET_CONSUME_STATS: {"consumerGroup": "G"},
    Code.GET_BROKER_CONSUME_STATS: {"isOrder": "false"},
    Code.GET_CONSUMER_RUNNING_INFO: {"consumerGroup": "G", "clientId": "old"},
}


@pytest.fixture
async def broker(tmp_path):
    # Older Python consumers respond with keys that are strings.
    consumer = ProcessorRegistry()
    consumer.add(Code.GET_CONSUMER_RUNNING_INFO, lambda *_: response(0, body=INFO.encode()))
    running = StandaloneBroker(tmp_path)
    running.client = RemotingClient(consumer)
    async with running:
        await running.create_topic("T")
        await running.create_group("G")
        await running.done(Code.UPDATE_CONSUMER_OFFSET, OFFSET)
        yield running


@pytest.mark.parametrize(
    ("language", "version", "start"),
    [
        ("JAVA", 513, b'Table":{{'),  # 5.5.0
        ("JAVA", 403, b'Table":{{'),
        ("GO", 317, b'Table":{{'),
        ("PYTHON", 409, b'Table":{"{'),
    ],
)
async def test_form_of_the_keys(broker, language, version, start):
    heartbeat = HeartbeatData(client_id="old", consumer_data_set=[ConsumerData(group_name="G")])
    assert (await broker.ask(request(Code.HEART_BEAT, body=heartbeat.encode()))).code == 0
    for code, fields in QUESTIONS.items():
        question = request(code, dict(fields))
        question.language, question.version = language, version
        body = (await broker.ask(question)).body
        assert start in body, code
    assert ConsumerRunningInfo.decode(body) == INFO


async def test_317_includes_queues_that_are_only_written(broker):
    narrowed = topic_request("T", 2)
    narrowed.ext["readQueueNums"] = "1"
    assert (await broker.ask(narrowed)).code == 0
    await broker.send("T", queue_id=1)
    reply = await broker.ask(request(Code.GET_BROKER_CONSUME_STATS, {"isOrder": "false"}))
    assert BrokerConsumeStats.decode(reply.body).total_diff == 1
