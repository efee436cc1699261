"""What the dashboard asks in the background."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq import Admin, Producer, PullConsumer
from ledgermq.base.errors import RequestTimeoutError
from ledgermq.client.admin.brokers import runtime_infos
from ledgermq.client.admin.session import Session
from ledgermq.dashboard.watch import POLL_S, Watch
from ledgermq.remoting.codes import RequestCode
from tests.support import until
from tests.support.brokers import Brokers


@pytest.fixture
async def where(tmp_path: Path) -> AsyncIterator[str]:
    """The name server of a group of one node."""
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.leader()
        address = f"127.0.0.1:{group.name_servers[0].port}"
        async with Admin(address) as admin:
            await until(admin.topics, what="the broker's registration")
        yield address


@pytest.fixture
async def watch(where: str) -> AsyncIterator[Watch]:
    async with Admin(where) as admin, Session([where]) as session:
        yield (watch := Watch(session, admin))
        await watch.close()


async def test_the_lags_of_all_groups_take_one_request(
    where: str, watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, ask_broker = Counter[int](), Session.ask_broker

    def counted(session, address, code, *arguments, **options):
        asked[code] += 1
        return ask_broker(session, address, code, *arguments, **options)

    async with Admin(where) as admin, Producer("shop", where) as producer:
        await admin.create_topic("Orders", queues=1)
        await producer.send_many("Orders", ["a", "b", "c"])
        for name, start in (("billing", "earliest"), ("stock", "latest")):
            async with PullConsumer(name, "Orders", where, start=start) as consumer:
                await consumer.poll(timeout=0.05)
        await producer.send("Orders", "d")
        lags = {n: sum(queue.lag for queue in await admin.lag(n)) for n in ("billing", "stock")}
    monkeypatch.setattr(Session, "ask_broker", counted)
    await watch.start()
    await until(lambda: len(watch.lags) == 2, what="the first lags")
    assert {name: series[0][1] for name, series in watch.lags.items()} == lags
    assert all(lags.values())
    del asked[RequestCode.GET_BROKER_RUNTIME_INFO]
    assert asked == {RequestCode.GET_GROUP_REPORTS: 1}


@pytest.mark.thorough
async def test_a_stall_of_the_dashboard_is_no_fault_of_a_node(
    watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The stall ends just after a poll is due, and the next response is a little slow."""
    calls = 0

    async def delayed(session: Session, addresses: list[str]) -> object:
        nonlocal calls
        if (calls := calls + 1) == 3:
            time.sleep(3 * POLL_S - time.monotonic() % POLL_S + 0.02)  # noqa: ASYNC251
            return {addresses[0]: RequestTimeoutError(addresses[0], 28, 2000)}
        await asyncio.sleep(0.3 if calls == 4 else 0)
        return await runtime_infos(session, addresses)

    await watch.start()
    monkeypatch.setattr("ledgermq.dashboard.watch.runtime_infos", delayed)
    await until(lambda: calls > 4, what="the polls after the stall")
    assert [list(story.events) for story in watch.stories.values()] == [[]]
