"""Requests about consumer offsets: 14, 15, 43."""

import asyncio
from dataclasses import replace

import pytest

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.requests.consumers import offsets
from ledgermq.broker.state.parts.groups import GroupPut
from ledgermq.broker.state.parts.topics import TopicPut
from ledgermq.remoting.bodies.group import ConsumerOffsetTable, SubscriptionGroupConfig
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.unit.broker.fakes import BROKER, Bench, topic

QUEUE = {"consumerGroup": "g", "topic": "T", "queueId": "1"}


@pytest.fixture
def bench() -> Bench:
    return made(replace(BROKER, auto_create_subscription_group=False))


def made(config: BrokerConfig) -> Bench:
    bench = Bench()
    bench.serve(offsets, config=config)
    bench.node.write(TopicPut(topic("T")))
    bench.node.write(GroupPut(SubscriptionGroupConfig(group_name="g")))
    return bench


async def test_commit_before_the_first_heartbeat_creates_the_group() -> None:
    bench = made(BROKER)
    reply = await bench.call(15, QUEUE | {"consumerGroup": "fresh", "commitOffset": "3"})
    assert reply.code == 0
    assert "fresh" in bench.metadata.groups
    assert (await bench.call(14, QUEUE | {"consumerGroup": "fresh"})).ext == {"offset": "3"}


async def test_commit_is_visible_at_once_and_in_the_table_when_logged(bench: Bench) -> None:
    reply = await bench.call(15, QUEUE | {"commitOffset": "42"})
    assert reply.code == 0
    assert (await bench.call(14, QUEUE)).ext == {"offset": "42"}
    bench.node.flush_offsets()
    assert (await bench.call(14, QUEUE)).ext == {"offset": "42"}
    table = ConsumerOffsetTable.decode((await bench.call(43)).body)
    assert table.offset_table == {"T@g": {1: 42}}


@pytest.mark.parametrize(
    ("begin", "is_recent", "flag", "found"),
    [
        pytest.param(0, True, {}, True, id="young queue"),
        pytest.param(0, True, {"setZeroIfNotFound": "true"}, True, id="young queue, 0 wanted"),
        pytest.param(0, True, {"setZeroIfNotFound": "false"}, False, id="0 not wanted"),
        pytest.param(0, False, {}, False, id="first message is old"),
        pytest.param(5, True, {}, False, id="first message was removed"),
    ],
)
async def test_group_without_an_offset(
    bench: Bench, begin: int, is_recent: bool, flag: dict[str, str], found: bool
) -> None:
    bench.queues.begin["T", 1] = begin
    bench.queues.is_recent = is_recent
    if found:
        assert (await bench.call(14, QUEUE | flag)).ext == {"offset": "0"}
    else:
        assert (await bench.refusal(14, QUEUE | flag)).code == 22


@pytest.mark.parametrize(
    ("change", "code"),
    [
        pytest.param({"consumerGroup": "unknown"}, 26, id="unknown group"),
        pytest.param({"consumerGroup": "my.group"}, 26, id="invalid group name"),
        pytest.param({"topic": "unknown"}, 17, id="unknown topic"),
        pytest.param({"queueId": "4"}, 29, id="unknown queue"),
        pytest.param({"topic": INTERNAL_TOPIC}, 16, id="internal topic"),
    ],
)
async def test_refuses_invalid_commits(bench: Bench, change: dict[str, str], code: int) -> None:
    error = await bench.refusal(15, QUEUE | {"commitOffset": "42"} | change)
    assert error.code == code
    assert bench.node.query_offset("g", "T", 1) is None


async def test_go_client_is_answered_after_a_pause(bench: Bench) -> None:
    """Answers that it has not read when it closes would cost its next offsets."""
    commit = QUEUE | {"commitOffset": "42"}
    answer = asyncio.create_task(bench.call(15, commit, language="GO"))
    await asyncio.sleep(0)
    assert bench.node.query_offset("g", "T", 1) == 42
    assert not answer.done()
    assert (await answer).code == 0


async def test_negative_offset_is_ignored(bench: Bench) -> None:
    for sent in ("42", "-1"):
        assert (await bench.call(15, QUEUE | {"commitOffset": sent})).code == 0
    assert bench.node.query_offset("g", "T", 1) == 42


async def test_predefined_group_commits(bench: Bench) -> None:
    ext = QUEUE | {"consumerGroup": "TOOLS_CONSUMER", "commitOffset": "1"}
    assert (await bench.call(15, ext)).code == 0


async def test_refuses_offsets_of_the_internal_topic(bench: Bench) -> None:
    assert (await bench.refusal(14, QUEUE | {"topic": INTERNAL_TOPIC})).code == 16
