"""Maps whose keys are queues: each program gets the form that it can parse."""

import pytest

from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.bodies.stats import BrokerConsumeStats
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import request
from tests.support.requests import topic_request
from tests.support.standalone import StandaloneBroker

OFFSET = {"consumerGroup": "G", "topic": "T", "queueId": "0", "commitOffset": "0"}
QUESTIONS = {
    Code.GET_TOPIC_STATS_INFO: {"topic": "T"},
    Code.GET_CONSUME_STATS: {"consumerGroup": "G"},
    Code.GET_BROKER_CONSUME_STATS: {"isOrder": "false"},
}


@pytest.fixture
async def broker(tmp_path):
    async with StandaloneBroker(tmp_path) as running:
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


async def test_317_includes_queues_that_are_only_written(broker):
    narrowed = topic_request("T", 2)
    narrowed.ext["readQueueNums"] = "1"
    assert (await broker.ask(narrowed)).code == 0
    await broker.send("T", queue_id=1)
    reply = await broker.ask(request(Code.GET_BROKER_CONSUME_STATS, {"isOrder": "false"}))
    assert BrokerConsumeStats.decode(reply.body).total_diff == 1
