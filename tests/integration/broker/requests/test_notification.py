"""Questions before a pop: 200054 and 200055."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq.remoting import frame
from ledgermq.remoting.command import RemotingCommand, request
from tests.support import until
from tests.support.standalone import StandaloneBroker

from .batched.clients import Served

WAIT_MS = 20_000


def ask(code: int, **changes: object) -> RemotingCommand:
    fields = {"consumerGroup": "CG", "topic": "T", "queueId": -1, "pollTime": 0, "bornTime": 0}
    fields |= {"maxMsgNums": 1, "invisibleTime": WAIT_MS, **changes}
    return request(code, {name: str(value) for name, value in fields.items()})


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[StandaloneBroker]:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T", queues=2)
        yield broker


async def has_message(broker: StandaloneBroker, **changes: object) -> bool:
    reply = await broker.ask(ask(200054, **changes))
    assert (reply.code, reply.ext["pollingFull"]) == (0, "false")
    return reply.ext["hasMsg"] == "true"


async def test_tells_whether_a_pop_would_find_a_message(broker: StandaloneBroker) -> None:
    assert not await has_message(broker)
    assert "CG" in broker.app.metadata.groups, "a pop creates it, too"
    for _ in range(2):
        await broker.send("T")
    assert await has_message(broker)
    assert await has_message(broker, queueId=0)
    assert not await has_message(broker, queueId=1)
    assert (await broker.ask(ask(200050, order="true"))).code == 0
    assert await has_message(broker)
    assert not await has_message(broker, order="true"), "the first message is not acknowledged"
    assert (await broker.ask(ask(200050, maxMsgNums=2))).code == 0
    assert not await has_message(broker)


async def test_waits_until_a_message_arrives(broker: StandaloneBroker) -> None:
    question = asyncio.ensure_future(has_message(broker, pollTime=WAIT_MS))
    held = broker.app.requests.waiting_notifications
    await until(lambda: held.count("CG", "T", -1) == 1, what="the held question")
    await broker.send("T")
    assert await question


async def test_number_of_waiting_pops(broker: StandaloneBroker) -> None:
    pops = [asyncio.ensure_future(broker.ask(ask(200050, pollTime=WAIT_MS))) for _ in range(2)]

    async def number() -> str:
        return (await broker.ask(ask(200055))).ext["pollingNum"]

    async def all_wait() -> bool:
        return await number() == "2"

    await until(all_wait, what="the held pops")
    await broker.send("T")
    await asyncio.wait(pops, return_when=asyncio.FIRST_COMPLETED)
    assert await number() == "1"
    await broker.send("T")
    assert [pop.code for pop in await asyncio.gather(*pops)] == [0, 0]


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        pytest.param({"topic": "U"}, 17, id="unknown topic"),
        pytest.param({"queueId": 2}, 29, id="unknown queue"),
        pytest.param({"consumerGroup": "a b"}, 26, id="impossible group"),
    ],
)
async def test_refusals(broker: StandaloneBroker, changes: dict[str, object], code: int) -> None:
    assert (await broker.ask(ask(200054, **changes))).code == code


@pytest.mark.parametrize("code", [200050, 200054])
async def test_a_client_that_leaves_as_it_is_woken_passes_the_message_on(
    broker: StandaloneBroker, code: int
) -> None:
    requests, served = broker.app.requests, Served(broker.app)
    held = requests.waiting_pops if code == 200050 else requests.waiting_notifications
    leaving, staying = served.client(), served.client()
    for count, client in enumerate([leaving, staying], 1):
        client.write(frame.encode(ask(code, pollTime=60_000))[4:])
        await until(lambda count=count: held.count("CG", "T", -1) == count)
    serve, soon = leaving.serve, asyncio.get_running_loop().call_soon
    leaving.serve = lambda *woken: (soon(leaving.connection_lost, None), serve(*woken))
    requests.unsent_pop_bytes = 1 << 30  # only a pop that needs a task can be left before it runs
    await broker.send("T")
    await until(lambda: not held.count("CG", "T", -1))
    response = (await staying.responses())[0]
    assert response.body or response.ext["hasMsg"] == "true"
