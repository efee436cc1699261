"""Figures of a running broker: 28 about its log; 202, 208 and 315 about topics and groups."""

import asyncio
import errno
import time
from pathlib import Path

import pytest

from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.bodies.stats import BrokerStatsData, ConsumeStats, TopicStatsTable
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from tests.support.brokers import Brokers
from tests.support.standalone import StandaloneBroker

GET = RequestCode.GET_BROKER_RUNTIME_INFO


def figures(reply: RemotingCommand) -> dict[str, int]:
    table = KVTable.decode(reply.body).table
    names = ("earliestMessageTimeStamp", "commitLogMinOffset", "commitLogMaxOffset")
    return {name: int(table[name]) for name in (*names, "dispatchBehindBytes")}


async def test_figures_of_a_group_node(tmp_path: Path) -> None:
    begun_ms = int(time.time() * 1000)
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        await group.send("T")
        found = figures(await group.ask(await group.leader(), request(GET)))
    assert begun_ms <= found["earliestMessageTimeStamp"] <= time.time() * 1000
    assert found["commitLogMinOffset"] == 0 < found["commitLogMaxOffset"]


@pytest.mark.parametrize("removed", [False, True])
async def test_figures_of_a_master(tmp_path: Path, removed: bool) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        empty = figures(await broker.ask(request(GET)))
        assert empty["earliestMessageTimeStamp"] == -1
        await broker.create_topic("T")
        await broker.fill(130)
        first = (await broker.pull_all())[0]
        log = broker.master._log
        if removed:
            log.drop_below(log.segment_bytes)
        found = figures(await broker.ask(request(GET)))
    assert found["commitLogMinOffset"] == (log.segment_bytes if removed else 0)
    assert (found["earliestMessageTimeStamp"] > first.store_timestamp_ms) is removed


@pytest.mark.parametrize("hangs", [False, True])
async def test_unreadable_begin_of_the_log_hides_no_other_figure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    async def broken() -> int:
        if hangs:
            await asyncio.Event().wait()
        raise OSError(errno.EIO, "bad sector")

    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.fill(1)
        monkeypatch.setattr(broker.master, "first_store_ms", broken)
        found = figures(await broker.ask(request(GET)))
    assert found["earliestMessageTimeStamp"] == -1
    assert found["commitLogMaxOffset"] > 0


async def test_rates_of_topics_and_groups(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.fill(3)
        assert len(await broker.pull_all()) == 3
        await broker.commit(3)
        topic = TopicStatsTable.decode((await broker.done(202, {"topic": "T"})).body)
        group = ConsumeStats.decode(
            (await broker.done(208, {"consumerGroup": "CG", "topic": "T"})).body
        )
        assert 0 < topic.topic_put_tps < 1000
        assert 0 < group.consume_tps < 1000
        for name, key in (("TOPIC_PUT_NUMS", "T"), ("GROUP_GET_NUMS", "T@CG")):
            reply = await broker.done(315, {"statsName": name, "statsKey": key})
            counts = BrokerStatsData.decode(reply.body)
            assert [counts.stats_minute.sum, counts.stats_hour.sum, counts.stats_day.sum] == [3] * 3
            assert counts.stats_minute.tps > 0
        for name, key in (("TOPIC_PUT_NUMS", "idle"), ("NO_NAME", "T")):
            reply = await broker.ask(request(315, {"statsName": name, "statsKey": key}))
            assert (reply.code, reply.remark) == (1, f"The stats <{name}> <{key}> not exist")
