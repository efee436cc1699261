"""Automatic creation of topics and groups does not replace the settings of an operator."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from ledgermq.broker.state.metadata import Metadata
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from tests.support.brokers import Brokers
from tests.support.requests import pull_request, send_request, topic_request
from tests.support.standalone import StandaloneBroker

Ask = Callable[[RemotingCommand], Awaitable[RemotingCommand]]


@pytest.fixture(params=["group", "master"])
async def broker(
    request: pytest.FixtureRequest, tmp_path: Path
) -> AsyncIterator[tuple[Ask, Metadata]]:
    if request.param == "master":
        async with StandaloneBroker(tmp_path) as standalone:
            yield standalone.ask, standalone.app.metadata
        return
    async with Brokers(tmp_path) as group:
        leader = await group.leader()
        yield lambda command: group.ask(leader, command), leader.metadata


async def test_topic_created_by_an_operator_and_by_a_send_at_once(
    broker: tuple[Ask, Metadata],
) -> None:
    ask, metadata = broker
    # While a master writes the first change to its table, the other two wait together.
    answers = await asyncio.gather(
        ask(topic_request("Other", 1)),
        ask(topic_request("Orders", 16)),
        ask(send_request("Orders")),
    )
    assert [a.code for a in answers] == [0, 0, 0]
    assert metadata.topics["Orders"].write_queue_nums == 16


async def test_retry_topic_gets_the_queues_that_an_operator_has_just_set(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        leader = await group.leader()
        wanted = SubscriptionGroupConfig(group_name="CG", retry_queue_nums=4)
        setting = asyncio.create_task(leader.node.put_group(wanted))
        await asyncio.sleep(0)  # the record is in the log but not applied
        assert "CG" not in leader.metadata.groups
        await leader.requests.groups.manager.ensure_group("CG")
        await setting
        assert leader.metadata.topics["%RETRY%CG"].write_queue_nums == 4


async def test_group_created_by_an_operator_and_by_a_pull_at_once(
    broker: tuple[Ask, Metadata],
) -> None:
    ask, metadata = broker
    assert (await ask(topic_request("T", 1))).code == 0
    assert (await ask(send_request("T"))).code == 0
    body = json.dumps({"groupName": "CG", "retryMaxTimes": 3}).encode()
    made, pulled = await asyncio.gather(
        ask(request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, body)),
        ask(pull_request("T", 0, consumer_group="CG")),
    )
    assert (made.code, pulled.code) == (0, 0)
    assert metadata.groups["CG"].retry_max_times == 3
