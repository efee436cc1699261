"""A topic's first worker gets all its messages, unless it names a start."""

import asyncio

import pytest

from ledgermq import Consumer, PullConsumer, SimpleConsumer
from ledgermq.broker.consumers.latest import LatestMoments
from tests.integration.admin.conftest import CLUSTER, mqadmin
from tests.support import until
from tests.support.deploys import KINDS, heartbeat
from tests.support.requests import group_request

thorough = pytest.mark.thorough


async def lag(deploy):
    return sum(queue.lag for queue in await deploy.admin.lag("G"))


@pytest.mark.parametrize("kind", KINDS)
async def test_the_first_worker_gets_the_waiting_messages(deploy, kind):
    sent = await deploy.send("a a")
    async with PullConsumer("peek", "T", deploy.where, start="earliest") as peek:
        assert await peek.poll(timeout=10)
        await deploy.join(kind, "a", start=None)
        await until(lambda: sorted(deploy.got) == sent)


@thorough
@pytest.mark.parametrize("kind", KINDS)
async def test_it_needs_no_heartbeat_for_that(deploy, monkeypatch, kind):
    monkeypatch.setattr(LatestMoments, "_joined", lambda *_: None)
    sent = await deploy.send("a")
    await deploy.join(kind, "a", start=None)
    await until(lambda: sorted(deploy.got) == sent)


@thorough
@pytest.mark.parametrize("deploy", [3], indirect=True)
async def test_it_stays_the_first_one_if_it_stops_before_it_reads(deploy):
    sent = await deploy.send("a")
    async with SimpleConsumer("G", "T", deploy.where):
        pass
    async with Consumer("second", "T", deploy.where):
        assert await lag(deploy) == len(sent)
    await deploy.brokers.same_metadata()
    await deploy.brokers.crash((await deploy.brokers.leader()).config.dleger_self_id)
    await deploy.join("pops", "a", start=None)
    await until(lambda: sorted(deploy.got) == sent)


@pytest.mark.parametrize("kind", ["pops", pytest.param("pulls", marks=thorough)])
@pytest.mark.parametrize("other", ["stopped", "broadcasts", "none"])
async def test_a_later_group_and_a_written_latest_skip_them(deploy, kind, other):
    await deploy.send("a")
    if other == "stopped":
        await deploy.ask(group_request("other", ""))
        await deploy.admin.reset("other", "T", "latest")
    elif other == "broadcasts":
        await deploy.ask(heartbeat(group_name="other", message_model="BROADCASTING"))
    await deploy.join(kind, "a b", start="latest" if other == "none" else None)
    sent = await deploy.send("b")
    await until(lambda: set(deploy.got) >= set(sent))
    assert sorted(deploy.got) == sent


async def test_the_offsets_of_a_deleted_group_make_no_worker_a_later_one(deploy):
    await deploy.ask(group_request("other", ""))
    await deploy.admin.reset("other", "T", "latest")
    sent = await deploy.send("a")
    words = f"deleteSubGroup -n {deploy.where} -c {CLUSTER} -g other"
    assert (await mqadmin(*words.split())).code == 0
    await deploy.join("pops", "a", start=None)
    await until(lambda: sorted(deploy.got) == sent)


async def test_the_lag_of_a_new_group_follows_the_start_of_its_last_member(deploy):
    sent = await deploy.send("a a")
    await asyncio.sleep(0.005)  # "latest" includes the millisecond of the first subscription
    for start, expected in ("earliest", len(sent)), ("latest", 0):
        async with SimpleConsumer("G", "T", deploy.where, start=start):
            pass
        assert await lag(deploy) == expected
