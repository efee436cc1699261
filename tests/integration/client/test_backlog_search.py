"""`receive` with a filter is empty only at the end of the backlog, also on a slow disk."""

import asyncio

import pytest

from ledgermq import SimpleConsumer
from ledgermq.broker.delivery.pop.popped import PoppedMessages
from ledgermq.broker.requests.pop import batcher, search
from ledgermq.client.consumer.pop import backlog_search
from tests.support.deploys import Deploy

SQL = "TAGS = 'rare'"


@pytest.fixture
async def deploy(tmp_path, monkeypatch):
    """Each pop reads one message, and that uses up its time."""
    async with Deploy() as deploy:
        await deploy.open(tmp_path)
        reader = type((await deploy.brokers.leader()).reader)
        find = reader.find

        def find_one(self, *place, **limits):
            return find(self, *place, **limits | {"max_count": 1})

        read = reader.read

        async def read_slowly(*arguments, **options):
            await asyncio.sleep(0.004)
            return await read(*arguments, **options)

        monkeypatch.setattr(search, "MAX_READ_MS", 2)
        monkeypatch.setattr(reader, "find", find_one)
        monkeypatch.setattr(reader, "read", read_slowly)
        monkeypatch.setattr(reader, "read_nowait", lambda *_: None)
        yield deploy


async def read_until_empty(consumer):
    got = []
    while messages := await consumer.receive(timeout=0):
        got += [message.body.decode() for message in messages]
        await consumer.ack(*messages)
    return sorted(got)


@pytest.mark.parametrize("ordered", [False, True])
async def test_a_loop_gets_the_matches_behind_other_messages(deploy, ordered):
    sent = await deploy.send("a a a a a a rare a a a a a rare a a")
    options = {"sql": SQL, "start": "earliest", "ordered": ordered}
    async with SimpleConsumer("G", "T", deploy.where, **options) as consumer:
        assert await read_until_empty(consumer) == sorted(b for b in sent if "rare" in b)


async def test_a_broker_that_reports_no_rest(deploy, monkeypatch):
    encode = batcher.encode_head
    monkeypatch.setattr(batcher, "encode_head", lambda *a: encode(*a[:4], 0, a[5]))
    monkeypatch.setattr(backlog_search, "_READ_MS", 2)
    await deploy.send("a a a a a a a a rare")
    async with SimpleConsumer("G", "T", deploy.where, sql=SQL, start="earliest") as consumer:
        assert await read_until_empty(consumer) == ["0.8.rare", "1.8.rare"]


@pytest.mark.parametrize("ordered", [False, True])
async def test_new_messages_do_not_prolong_the_search(deploy, monkeypatch, ordered):
    await deploy.send("a a a a")
    options = {"sql": SQL, "start": "earliest", "ordered": ordered}
    async with SimpleConsumer("G", "T", deploy.where, **options) as consumer:
        pop = consumer._pops.pop

        async def send_and_pop(*arguments):
            await deploy.send("a a")
            return await pop(*arguments)

        monkeypatch.setattr(consumer._pops, "pop", send_and_pop)
        async with asyncio.timeout(30):
            assert await consumer.receive(timeout=0) == []


async def test_a_search_without_progress_ends(deploy, monkeypatch):
    await deploy.send("rare")
    monkeypatch.setattr(PoppedMessages, "is_full", lambda *_: True)
    async with SimpleConsumer("G", "T", deploy.where, sql=SQL, start="earliest") as consumer:
        async with asyncio.timeout(30):
            assert await consumer.receive(timeout=0) == []
