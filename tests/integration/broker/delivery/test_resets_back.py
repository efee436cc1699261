"""A reset that only goes back skips nothing, also in queues without a stored offset."""

import pytest

from ledgermq import PullConsumer, SimpleConsumer
from ledgermq.base.clock import wall_ms
from tests.support.deploys import Deploy, heartbeat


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


async def test_members_that_broadcast_go_to_the_time(deploy):
    assert not (await deploy.ask(heartbeat(message_model="BROADCASTING"))).code
    time_ms = wall_ms()
    await deploy.send("b")
    assert await go_back(deploy, time_ms) == [2, 2]
