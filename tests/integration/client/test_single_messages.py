"""`message.ack()` counts even if the iterator that has returned the message is gone."""

import asyncio

import pytest

from ledgermq import Consumer, sync
from tests.support.brokers import Brokers


async def acknowledge_one(where, **options):
    async with Consumer("stock", "T", where, start="earliest", **options) as consumer:
        message = await anext(aiter(consumer))
        await message.ack()
        assert consumer.stats.acknowledged == 1


async def acknowledge_one_in_a_thread(where, **options):
    def run():
        with sync.Consumer("stock", "T", where, start="earliest", **options) as consumer:
            next(iter(consumer)).ack()

    await asyncio.to_thread(run)


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize("read", [acknowledge_one, acknowledge_one_in_a_thread])
async def test_an_ack_after_the_end_of_the_loop(tmp_path, read, ordered):
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.create_topic("T")
        await group.send("T", queue_id=0)
        await read(await group.name_server(), ordered=ordered)
        app = await group.leader()
        assert app.node.query_offset("stock", "T", 0) == 1
        assert not app.delivery.delayed.waiting_queues()
        assert not app.reader.max_offset("%RETRY%stock", 0)
