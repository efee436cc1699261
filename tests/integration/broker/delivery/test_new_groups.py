"""A consumer group without `start` begins a topic at the first message on the disks."""

import asyncio
import logging
from contextlib import suppress

import pytest

from ledgermq import Consumer, PullConsumer, SimpleConsumer
from ledgermq.broker.consumers.health.unread.read_marks import ReadMarks
from ledgermq.broker.consumers.latest import LatestMoments
from tests.support import until
from tests.support.deploys import KINDS, heartbeat
from tests.support.requests import group_request

thorough = pytest.mark.thorough


async def lag(deploy):
    return sum(queue.lag for queue in await deploy.admin.lag("G"))


async def poll_all(consumer, count):
    got = []
    async with asyncio.timeout(20):
        while len(got) < count:
            got += (message.body.decode() for message in await consumer.poll())
    return sorted(got)


def beginnings(caplog):
    return [text for text in caplog.messages if "group G is new" in text]


@pytest.mark.parametrize("kind", KINDS)
async def test_no_other_reader_makes_it_skip_and_it_logs_its_backlog_once(deploy, kind, caplog):
    caplog.set_level(logging.INFO, "ledgermq.client")
    sent = await deploy.send("a a")
    await deploy.ask(heartbeat(group_name="cache", message_model="BROADCASTING"))
    await deploy.ask(group_request("stopped", ""))
    await deploy.admin.reset("stopped", "T", "latest")
    async with PullConsumer("peek", "T", deploy.where) as peek:
        assert await poll_all(peek, len(sent)) == sent
        member = await deploy.join(kind, "a", start=None)
        await until(lambda: sorted(deploy.got) == sent)
    await member.close()
    sent += await deploy.send("b")
    await deploy.join(kind, "a b", start=None)
    await until(lambda: set(deploy.got) == set(sent))
    (text,) = beginnings(caplog)
    assert "topic T, and begins with 4 stored messages" in text


@pytest.mark.parametrize("kind", ["pulls", pytest.param("pops", marks=thorough)])
async def test_it_needs_no_heartbeat_for_that(deploy, monkeypatch, kind):
    async def nothing(*_):
        pass

    monkeypatch.setattr(LatestMoments, "_joined", lambda *_: None)
    for table in LatestMoments, ReadMarks:
        monkeypatch.setattr(table, "before_join", nothing)
    sent = await deploy.send("a")
    await deploy.join(kind, "a", start=None)
    await until(lambda: sorted(deploy.got) == sent)


@thorough
@pytest.mark.parametrize("deploy", [3], indirect=True)
async def test_its_start_outlasts_a_stop_before_the_first_read_and_a_failover(deploy):
    sent = await deploy.send("a")
    async with SimpleConsumer("G", "T", deploy.where):
        pass
    async with Consumer("second", "T", deploy.where):
        assert await lag(deploy) == len(sent)
    await deploy.brokers.same_metadata()
    await deploy.brokers.crash((await deploy.brokers.leader()).config.dleger_self_id)
    await deploy.join("pops", "a", start=None)
    await until(lambda: sorted(deploy.got) == sent)


@pytest.mark.parametrize("kind", ["pops", "polls", pytest.param("pulls", marks=thorough)])
@pytest.mark.parametrize(
    ("opened", "start", "skips"),
    [
        (SimpleConsumer, "latest", True),
        (PullConsumer, None, False),
        pytest.param(PullConsumer, "latest", True, marks=thorough),
        pytest.param(SimpleConsumer, "earliest", False, marks=thorough),
    ],
)
async def test_the_start_of_an_earlier_member_stays(deploy, kind, opened, start, skips):
    old = await deploy.send("a")
    async with opened("G", "T", deploy.where, start=start):
        new = await deploy.send("b")
    wanted = new if skips else sorted(old + new)
    assert await lag(deploy) == len(wanted)
    if kind == "polls":
        async with PullConsumer("G", "T", deploy.where) as consumer:
            assert await poll_all(consumer, len(wanted)) == wanted
    else:
        await deploy.join(kind, "a b", start=None)
        await until(lambda: set(deploy.got) >= set(wanted))
        assert sorted(deploy.got) == wanted


@pytest.mark.parametrize("before", ["raises", "asks", "leaves beside it"])
async def test_a_job_that_has_not_reached_its_first_poll_skips_nothing(deploy, before):
    sent = await deploy.send("a")
    job = PullConsumer("G", "T", deploy.where)
    with suppress(ZeroDivisionError):
        async with PullConsumer("G", "T", deploy.where) as first:
            if before == "raises":
                raise ZeroDivisionError
            await (job.start() if before == "leaves beside it" else first.queues("T"))
    async with job:
        assert await poll_all(job, len(sent)) == sent


async def test_the_lag_of_a_new_group_follows_the_start_of_its_last_member(deploy):
    sent = await deploy.send("a a")
    await asyncio.sleep(0.005)  # "latest" includes the millisecond of the first subscription
    for start, expected in ("earliest", len(sent)), ("latest", 0):
        async with SimpleConsumer("G", "T", deploy.where, start=start):
            pass
        assert await lag(deploy) == expected
