"""A `PullConsumer` that is opened to set "latest", while its broker does not respond."""

from contextlib import nullcontext

import pytest

from ledgermq import NoLeader, PullConsumer
from ledgermq.base.errors import ConnectionLostError
from ledgermq.client.routing.instance import Instance
from tests.support import until
from tests.support.deploys import Deploy

thorough = pytest.mark.thorough


@pytest.fixture
async def deploy(tmp_path, monkeypatch):
    """No request of a client reaches the broker, until `monkeypatch.undo`."""

    async def lost(_instance, address, *_, **__):
        raise ConnectionLostError(address, "the test has cut the link")

    async with Deploy() as made:
        await made.open(tmp_path)
        monkeypatch.setattr(Instance, "request", lost)
        yield made


def opened(deploy, start="latest"):
    return PullConsumer("G", "T", deploy.where, timeout=0.3, start=start)


async def test_its_close_raises(deploy):
    with pytest.raises(NoLeader):
        async with opened(deploy) as consumer:
            pass
    await consumer.close()


@thorough
async def test_its_close_stores_the_start_at_a_broker_that_is_back(deploy, monkeypatch):
    async with opened(deploy):
        monkeypatch.undo()
    sent = await deploy.send("a")
    await deploy.join("pulls", "a")
    await until(lambda: sorted(deploy.got) == sent)


@thorough
@pytest.mark.parametrize("use", ["poll", "queues", "earliest", "no start", "raise"])
async def test_other_programs_close_as_usual(deploy, use):
    with pytest.raises(KeyError) if use == "raise" else nullcontext():
        async with opened(
            deploy, {"earliest": use, "no start": None}.get(use, "latest")
        ) as consumer:
            if use == "poll":
                assert await consumer.poll(timeout=0) == []
            elif use == "queues":
                assert len(await consumer.queues("T")) == 2
            elif use == "raise":
                raise KeyError
