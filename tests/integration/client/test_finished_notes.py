"""The next holder of a queue skips what an ordered `Consumer` has finished, and nothing else."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ledgermq import Admin, Consumer, Producer
from ledgermq.broker.state import finished_notes
from ledgermq.client.consumer.pull import member
from ledgermq.client.consumer.pull.process_queue import ProcessQueue
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.consumer import LockBatchBody
from ledgermq.remoting.bodies.stats import MessageQueue as QueueKey
from ledgermq.remoting.command import request
from tests.integration.broker.layout.pair import pair
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.pops import pop_request
from tests.support.requests import group_request

pytestmark = pytest.mark.thorough

ALL = list(range(6))


class Scene:
    """One queue. Each message has its own key; the even ones have the tag "a"."""

    def __init__(self, brokers: Brokers, where: str, admin: Admin) -> None:
        self.brokers, self.where, self.admin = brokers, where, admin

    async def fill(self, numbers=ALL, key=None) -> None:
        async with Producer("P", self.where) as producer:
            for n in numbers:
                await producer.send("T", str(n), key=key or f"k{n}", tag="ab"[n % 2])

    async def ask(self, command) -> None:
        assert (await self.brokers.ask(await self.brokers.leader(), command)).code == 0

    async def commit(self, offset: int, **more: str) -> None:
        ext = {"consumerGroup": "CG", "topic": "T", "queueId": "0", "commitOffset": str(offset)}
        await self.ask(request(15, ext | more))

    @asynccontextmanager
    async def worker(self, hangs=lambda n: n == 0, tags="*", **more):
        async def handle(message) -> None:
            if hangs(number := int(message.body)):
                await asyncio.Event().wait()
            done.append(number)

        done = []
        options = {"ordered": True, "start": "earliest", "drain_timeout": 0.01} | more
        async with Consumer("CG", {"T": tags}, self.where, **options) as consumer:
            running = asyncio.create_task(consumer.run(handle))
            yield consumer, done
        await running

    async def finish(self, count: int, **options) -> list[int]:
        async with self.worker(**options) as (_, done):
            await until(lambda: len(done) >= count)
        return done

    async def rest(self) -> list[int]:
        await self.fill([999])
        async with self.worker(lambda _: False) as (_, done):
            await until(lambda: 999 in done)
        return sorted(done)[:-1]


@pytest.fixture
async def scene(tmp_path):
    async with Brokers(tmp_path, nodes=1, name_servers=1) as brokers:
        await brokers.create_topic("T")
        async with Admin(where := await brokers.name_server()) as admin:
            await (scene := Scene(brokers, where, admin)).fill()
            yield scene


@pytest.mark.timeout(300)
async def test_100_restarts_with_a_backlog_repeat_nothing(scene):
    for n in range(1, 101):
        await scene.fill([n + 5])
        assert await scene.finish(1, hangs=lambda at, n=n: not 0 < at <= n) == [n]
    assert await scene.rest() == [0, *range(101, 106)]


@pytest.mark.parametrize("how", ["reset", "tool", "deletion", "there and back"])
async def test_a_return_to_the_same_offset_replays_all(scene, how):
    await scene.finish(5)
    if how == "reset":
        await scene.admin.reset("CG", "T", "earliest")
    elif how == "tool":
        await scene.commit(0)
    elif how == "deletion":
        await scene.admin.delete_group("CG")
    else:
        for offset in (6, 0):
            await scene.commit(offset, ofConsumer="true")
    assert await scene.rest() == ALL


async def test_a_seek_replays_what_the_previous_holder_has_finished(scene):
    await scene.finish(5)
    async with scene.worker() as (consumer, done):
        await consumer.seek("earliest")
        await until(lambda: sorted(done) == ALL[1:])


async def test_a_stop_soon_after_a_reset_repeats_nothing(scene, monkeypatch):
    monkeypatch.setattr(member, "_RELOCK_S", 60)
    async with scene.worker(lambda n: n == 6) as (_, done):
        await until(lambda: len(done) == 6)
        await asyncio.sleep(1.5)  # past the rebalances of its start
        await scene.admin.reset("CG", "T", "earliest")
        await scene.fill([6, 7])
        await until(lambda: len(done) == 13)
    assert await scene.rest() == [6]


@pytest.mark.parametrize("is_told", [True, False])
async def test_a_reset_during_the_stop_replays_all(scene, is_told):
    async def reset_and_unlock() -> None:
        await scene.admin.reset("CG", "T", "earliest")
        if is_told:
            await locks.lock(locks.held)  # as a long hand-over does
        await unlock_all()

    async with scene.worker() as (consumer, done):
        await until(lambda: len(done) == 5)
        locks = consumer._member._locks
        unlock_all, locks.unlock_all = locks.unlock_all, reset_and_unlock
        if not is_told:
            locks.missed_reset = lambda _queue: None
    assert await scene.rest() == ALL


async def test_a_topic_that_is_created_again_loses_nothing(scene):
    await scene.finish(5)
    await scene.brokers.delete_topic("T")
    await scene.brokers.create_topic("T")
    await scene.fill()
    assert await scene.rest() == ALL


@pytest.mark.parametrize("attribute", ["", "+filter.conflict=wait"])
async def test_a_wider_filter_gets_what_the_narrow_one_has_passed(scene, attribute):
    await scene.ask(group_request("CG", attribute))
    assert await scene.finish(2, tags="a") == [2, 4]
    assert await scene.rest() == [0, 1, 3, 5]


async def test_a_wider_filter_leaves_no_key_at_an_older_message(scene):
    await scene.fill([6, 7, 8], key="same")
    await scene.finish(4, tags="a")
    assert await scene.rest() == [0, 1, 3, 5, 7, 8]


@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_wider_filter_that_ends_early_leaves_no_key_at_an_older_message(scene, is_killed):
    await scene.fill([7], key="same")
    await scene.fill(range(9, 200, 2))
    await scene.fill([200], key="same")
    assert 200 in await scene.finish(3, tags="a")
    async with scene.worker(lambda n: n != 7, max_cached_messages=10) as (consumer, done):
        await until(lambda: done)
        if is_killed:
            consumer._member._locks.unlock_all = lambda: asyncio.sleep(0)
    if is_killed:
        async with scene.worker(lambda _: False, tags="a") as (_, done):
            await until(lambda: 200 in done, 90)
    else:
        assert 200 in await scene.rest()


@pytest.mark.parametrize("reader", ["classic member", "pops by key"])
async def test_all_repeats_after_a_reader_without_the_note(scene, reader):
    """That reader may have stopped in the middle of a key's repeats."""
    await scene.finish(5)
    if reader == "classic member":
        name = (await scene.brokers.leader()).config.broker_name
        queues = [QueueKey(topic="T", broker_name=name, queue_id=0)]
        body = LockBatchBody(consumer_group="CG", client_id="old", mq_set=queues, lmq_new=queues)
        for code in (41, 42):
            await scene.ask(request(code, body=body.encode()))
    else:
        await scene.ask(group_request("CG", "+order.by=key"))
        await scene.ask(
            pop_request(consumerGroup="CG", initMode=0, invisibleTime=100, order="true")
        )
    assert await scene.rest() == ALL


async def test_a_note_above_the_limit_only_causes_repeats(scene, monkeypatch):
    monkeypatch.setattr(finished_notes, "MAX_MESSAGES", 4)
    await scene.finish(5)
    assert await scene.rest() == ALL


@pytest.mark.parametrize("field", ["store_timestamp_ms", "physical_offset"])
async def test_a_restored_queue_has_other_messages_at_the_noted_offsets(scene, field):
    """A restored store uses log positions again, and an import keeps store times."""
    messages, queue = await pull_all(scene.brokers, "T"), MessageQueue("T", "A", 0)
    before = ProcessQueue(queue, 0, {})
    for message in before.add(messages, 6)[1:]:
        before.acknowledge(message.queue_offset)
    setattr(messages[4], field, getattr(messages[4], field) + 1)
    assert ProcessQueue(queue, 0, before.finished).add(messages, 6) == [messages[0], messages[4]]


async def test_a_restart_at_a_cut_finishes_the_old_queue_first(tmp_path):
    async with pair(tmp_path) as both, Admin(both.address) as admin:
        scene = Scene(both.a, both.address, admin)
        await scene.fill()
        async with scene.worker() as (_, done):
            await until(lambda: len(done) == 5)
            await both.change(2, 1)
        await both.b.send("T", b"6")
        async with scene.worker(lambda _: False) as (_, done):
            await until(lambda: 6 in done)
        assert done == [0, 6]
