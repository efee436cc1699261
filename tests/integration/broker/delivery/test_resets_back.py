"""A reset that only goes back skips nothing, also in queues without a stored offset."""

import pytest

from ledgermq import PullConsumer, SimpleConsumer
from ledgermq.base.clock import wall_ms
from tests.support import until
from tests.support.deploys import Deploy, heartbeat, of_java
from tests.support.requests import pull_request


@pytest.fixture
async def deploy(tmp_path):
    async with Deploy() as deploy:
        await deploy.open(tmp_path)
        await deploy.set_group("")
        await deploy.send("a a")
        yield deploy


async def go_back(deploy, to):
    offsets = await deploy.admin.reset("G", "T", to, skip=False)
    return [offset for _, offset in sorted(offsets.items())]


@pytest.mark.parametrize("start", [None, "earliest"])
async def test_queues_that_a_worker_has_not_reached_keep_their_messages(deploy, start):
    async with SimpleConsumer("G", "T", deploy.where, start=start):
        pass
    assert await go_back(deploy, wall_ms()) == [0, 0]
    assert sum(queue.lag for queue in await deploy.admin.lag("G")) == 4


async def test_a_group_whose_workers_have_never_run_skips_nothing(deploy):
    assert await go_back(deploy, "latest") == [0, 0]


@pytest.mark.parametrize("make", [SimpleConsumer, PullConsumer])
@pytest.mark.parametrize(("to", "offset"), [("latest", 2), ("earliest", 0)])
async def test_a_group_that_began_at_latest_goes_back_from_its_start(deploy, make, to, offset):
    async with make("G", "T", deploy.where, start="latest"):
        pass
    await deploy.send("b")
    assert await go_back(deploy, to) == [offset, offset]


async def polled(consumer, count):
    got = []
    while len(got) < count:
        got += await consumer.poll(count - len(got), timeout=30)
    return sorted(message.queue_offset for message in got)


@pytest.mark.parametrize("has_polled", [True, False])
async def test_a_poller_with_a_start_time_gets_no_older_messages(deploy, has_polled):
    since_ms = wall_ms()
    await deploy.send("b")
    async with PullConsumer("G", "T", deploy.where, start=since_ms) as consumer:
        await until(lambda: len(consumer.assigned()) == 2)
        if has_polled:
            assert await polled(consumer, 2) == [2, 2]
        assert await go_back(deploy, since_ms) == [2, 2]
        assert await polled(consumer, 2) == [2, 2]


async def test_a_poller_without_commits_goes_back_to_the_time(deploy):
    time_ms = wall_ms()
    await deploy.send("b")
    async with PullConsumer("G", "T", deploy.where, start="earliest") as consumer:
        await polled(consumer, 6)
        assert await go_back(deploy, time_ms) == [2, 2]


async def test_a_poller_keeps_what_it_has_only_prefetched(deploy):
    clients = (await deploy.brokers.leader()).clients
    async with PullConsumer("G", "T", deploy.where, start="earliest") as consumer:
        await polled(consumer, 1)
        await until(lambda: all(clients.pull_offset("G", "T", n) == 2 for n in range(2)))
        assert sorted(await go_back(deploy, "latest")) == [0, 1]
        assert await polled(consumer, 3) == [0, 1, 1]


@pytest.mark.parametrize(("kind", "offset"), [("ACTIVELY", 2), ("PASSIVELY", 0)])
async def test_a_poller_that_reports_nothing_goes_back_from_its_pulls(deploy, kind, offset):
    time_ms = wall_ms()
    await deploy.send("b")
    start = {"consume_type": f"CONSUME_{kind}", "consume_from_where": "CONSUME_FROM_FIRST_OFFSET"}
    assert not (await deploy.ask(of_java(heartbeat(**start)))).code
    for queue_id in range(2):
        pull = pull_request("T", 2, queue_id=queue_id, consumer_group="G")
        assert not (await deploy.ask(of_java(pull))).code
    assert await go_back(deploy, time_ms) == [offset, offset]


async def test_members_that_broadcast_go_to_the_time(deploy):
    assert not (await deploy.ask(heartbeat(message_model="BROADCASTING"))).code
    time_ms = wall_ms()
    await deploy.send("b")
    assert await go_back(deploy, time_ms) == [2, 2]
