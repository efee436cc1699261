"""`Admin.dead_letters` and `Admin.redeliver` with a real broker in this process."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest

from ledgermq import (
    Admin,
    AdminError,
    Consumer,
    DeadLetter,
    InvalidArgument,
    Message,
    Producer,
    Reject,
    SimpleConsumer,
    WrongType,
    sync,
)
from ledgermq.base.errors import PeerError
from ledgermq.client.admin import replay
from ledgermq.client.admin.dead_letters import copy_of
from ledgermq.testing import drain
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.brokers import Brokers, pull_all


@pytest.fixture
async def where(tmp_path: Path) -> AsyncIterator[str]:
    async with Brokers(tmp_path, name_servers=1) as group:
        address = await group.name_server()
        async with Admin(address) as admin:
            await admin.create_topic("T", queues=1)
        yield address


@pytest.fixture
async def admin(where: str) -> AsyncIterator[Admin]:
    async with Admin(where) as opened:
        yield opened


async def dead_lettered(where, admin, bodies, error, **options) -> list[DeadLetter]:
    """Send messages whose handler raises `error` until all are dead letters."""

    def fail(_):
        raise error

    async def listed():
        letters = await admin.dead_letters("cg")
        return len(letters) == len(bodies) and letters

    options |= {"start": "earliest", "retry_delay": 0, "concurrency": 1}
    async with Producer("pg", where) as producer, Consumer("cg", "T", where, **options) as consumer:
        for body in bodies:
            await producer.send(Message("T", body, tag="paid", key="Ann", flag=7))
        running = asyncio.create_task(consumer.run(fail))
        letters = await until(listed)
    await running
    return letters


@pytest.mark.parametrize("ordered", [False, True])
async def test_dead_letter_has_topic_attempts_and_error(where, admin, ordered):
    error = KeyError("no stock")
    [letter] = await dead_lettered(where, admin, [b"x"], error, max_retries=2, ordered=ordered)
    assert (letter.group, letter.topic, letter.message.body) == ("cg", "T", b"x")
    assert (letter.attempts, letter.error) == (3, "KeyError: 'no stock'")


async def test_any_error_text_is_stored_as_one_short_line(where, admin):
    error = Reject("坏\n\x01\x02\udc80" + "x" * 40_000)
    [letter] = await dead_lettered(where, admin, [b"x"], error)
    assert letter.error.startswith("Reject: 坏 ?xxx")
    assert len(letter.error) <= 300


async def test_list_is_bounded_and_newest_first(where, admin):
    assert await admin.dead_letters("cg") == []
    letters = await dead_lettered(where, admin, [b"1", b"2", b"3"], Reject())
    assert [letter.message.body for letter in letters] == [b"3", b"2", b"1"]
    two = await admin.dead_letters("cg", max=2)
    assert [letter.message.body for letter in two] == [b"3", b"2"]
    first, later = letters[-1].stored_at, letters[0].stored_at + timedelta(seconds=1)
    assert len(await admin.dead_letters("cg", since=first, before=later)) == 3
    assert await admin.dead_letters("cg", since=later) == []
    assert await admin.dead_letters("cg", before=first) == []


async def test_copies_reach_only_their_consumer_group_oldest_first(where, admin):
    bodies = [b"1", b"2" * 10_000]  # the second is compressed
    await dead_lettered(where, admin, bodies, Reject())

    def redeliver():
        with sync.Admin(where) as blocking:
            return blocking.redeliver(blocking.dead_letters("cg"))

    ids = await asyncio.to_thread(redeliver)
    async with asyncio.timeout(20), Consumer("cg", "T", where) as consumer:
        messages = aiter(consumer)
        copies = [await anext(messages) for _ in bodies]
    assert [(m.msg_id, m.body) for m in copies] == list(zip(ids, bodies, strict=True))
    kept = {(m.topic, m.tag, m.key, m.flag, m.reconsume_times) for m in copies}
    assert kept == {("T", "paid", "Ann", 7, 0)}
    assert sum((await admin.offsets("T")).values()) == 2
    assert len(await admin.dead_letters("cg")) == 2
    assert await admin.replay_dead_letters("cg") == 0


@pytest.mark.parametrize("creates_topics", [False, True])
async def test_redelivery_needs_no_retry_topic(tmp_path, monkeypatch, creates_topics):
    monkeypatch.setattr(random, "randrange", lambda count: count - 1)
    async with Brokers(tmp_path, name_servers=1, auto_create_topic_enable=creates_topics) as group:
        await group.create_topic("T")
        where = f"127.0.0.1:{group.name_servers[0].port}"
        async with Admin(where) as admin:
            [letter] = await dead_lettered(where, admin, [b"x"], Reject())
            await admin.delete_topic("%RETRY%cg")
            await until(lambda: not group.name_servers[0].server.table.route("%RETRY%cg"))
            await admin.redeliver(letter)
        assert [m.body for m in await pull_all(group, "%RETRY%cg")] == [b"x"]


async def test_popped_dead_letter_is_listed_and_redelivered(where, admin):
    await admin.create_group("cg", max_retries=1)
    async with (
        Producer("pg", where) as producer,
        SimpleConsumer("cg", "T", where, start="earliest") as consumer,
    ):
        await producer.send("T", "x")

        async def listed():
            for message in await consumer.receive(timeout=0.1):
                await consumer.change_invisible(message, 0)
            return await admin.dead_letters("cg")

        [letter] = await until(listed)
        assert (letter.topic, letter.attempts, letter.error) == ("T", 2, "")
        ids = await admin.redeliver(letter)
        assert [m.msg_id for m in await until(lambda: consumer.receive(timeout=0.1))] == ids


async def test_failed_redelivery_reports_how_far_it_came(where, admin):
    newer, older = await dead_lettered(where, admin, [b"1", b"2"], Reject())
    packed = DeadLetter(replace(newer.message, unpack_error="lz4 is missing"))
    with pytest.raises(AdminError, match=r"oldest 1 of 2 dead letters.*lz4 is missing"):
        await admin.redeliver([packed, older])
    assert sum((await admin.offsets("%RETRY%cg")).values()) == 1
    with pytest.raises(InvalidArgument, match="not a dead letter"):
        DeadLetter(replace(older.message, topic="T"))


async def test_wrong_arguments_are_rejected():
    admin = Admin()
    for count in (0, 1001):
        with pytest.raises(InvalidArgument, match="1 to 1,000"):
            await admin.dead_letters("cg", max=count)
    with pytest.raises(WrongType, match="since of type str"):
        await admin.dead_letters("cg", since="latest")
    with pytest.raises(WrongType, match="dead_letters"):
        await admin.redeliver("cg")


async def test_a_replay_continues_where_the_last_one_has_stopped(where, admin, monkeypatch):
    def refuse_the_third(message, topic):
        if message.body == b"2":
            raise AdminError("it is damaged", "Try again")
        return copy_of(message, topic)

    assert await admin.replay_dead_letters("cg") == 0
    bodies, copies = [b"%d" % n for n in range(40)], []
    await dead_lettered(where, admin, bodies, Reject())
    monkeypatch.setattr("ledgermq.client.admin.dead_letters.copy_of", refuse_the_third)
    with pytest.raises(AdminError, match="replayed 2 dead letters, then stopped"):
        await admin.replay_dead_letters("cg")
    monkeypatch.undo()
    shown = await mqadmin("replayDeadLetters", "-n", where, "-g", "cg")
    assert shown.out.split()[-2:] == ["cg", "38"]
    assert (
        "no consumer group gc" in (await mqadmin("replayDeadLetters", "-n", where, "-g", "gc")).err
    )
    assert await admin.replay_dead_letters("cg") == 0
    await drain(Consumer("cg", "T", where, concurrency=1), copies.append)
    assert [copy.body for copy in copies] == bodies
    assert len(await admin.dead_letters("cg")) == 40


@pytest.mark.thorough
@pytest.mark.parametrize("kind", [Consumer, SimpleConsumer])
async def test_a_replay_ends_although_its_letters_fail_again(where, admin, kind):
    async with (
        Producer("pg", where) as producer,
        kind("cg", "T", where, start="earliest") as worker,
    ):
        await producer.send_many("T", ["x"] * 150)
        running = asyncio.create_task(worker.run(lambda _: Reject()))
        await until(lambda: admin.dead_letters("cg"))
        for total in (150, 300):
            await until(lambda total=total: worker.stats.dead_lettered == total)
            assert await admin.replay_dead_letters("cg") == 150
    await running


async def test_a_refusal_within_a_window_keeps_the_order(where, admin, monkeypatch):
    async def refuse_from_the_third(session, target, copy):
        if int(copy.body) >= 2:
            raise PeerError(2, "busy")
        return await put(session, target, copy)

    bodies, put, copies = [b"%d" % n for n in range(8)], replay.put, []
    await dead_lettered(where, admin, bodies, Reject())
    monkeypatch.setattr(replay, "put", refuse_from_the_third)
    assert await admin.replay_dead_letters("cg") == 8
    await drain(Consumer("cg", "T", where, concurrency=1), copies.append)
    assert [copy.body for copy in copies] == bodies


async def test_simultaneous_replays_send_each_letter_once(where, admin):
    bodies, copies = [b"%d" % n for n in range(20)], []
    await dead_lettered(where, admin, bodies, Reject())
    async with Admin(where) as other:
        counts = await asyncio.gather(*(one.replay_dead_letters("cg") for one in (admin, other)))
    assert sorted(counts) == [0, 20]
    await drain(Consumer("cg", "T", where, concurrency=1), copies.append)
    assert [copy.body for copy in copies] == bodies


async def test_a_replay_is_refused_until_the_running_one_ends(where, admin, monkeypatch):
    async def hang(*_):
        is_sending.set()
        await asyncio.Event().wait()

    is_sending = asyncio.Event()
    await dead_lettered(where, admin, [b"1", b"2"], Reject())
    monkeypatch.setattr(replay, "_LOCK_WAIT_MS", 200)
    with monkeypatch.context() as patch:
        patch.setattr(replay, "redeliver", hang)
        running = asyncio.create_task(admin.replay_dead_letters("cg"))
        await is_sending.wait()
    with pytest.raises(AdminError, match="another replay of %DLQ%cg is running"):
        await admin.replay_dead_letters("cg")
    running.cancel()
    await asyncio.wait([running])
    assert await admin.replay_dead_letters("cg") == 2


async def test_simultaneous_copies_have_their_own_ids(where, admin):
    await dead_lettered(where, admin, [b"x"], Reject())
    [letter] = await admin.dead_letters("cg")
    ids = await asyncio.gather(*(admin.redeliver(letter) for _ in range(100)))
    assert len({msg_id for [msg_id] in ids}) == 100


@pytest.mark.thorough
async def test_the_position_of_a_replay_ends_with_its_topic(where, admin):
    await dead_lettered(where, admin, [b"1", b"2"], Reject())
    assert await admin.replay_dead_letters("cg") == 2
    await drain(Consumer("cg", "T", where), bool)
    await admin.delete_topic("%DLQ%cg")
    await dead_lettered(where, admin, [b"3", b"4", b"5"], Reject())
    assert await admin.replay_dead_letters("cg") == 3


@pytest.mark.thorough
async def test_a_replay_loses_nothing_with_its_leader(tmp_path):
    def reject(_):
        raise Reject

    async def is_replayed() -> bool:
        with suppress(AdminError):  # the next replay continues there
            return await admin.replay_dead_letters("cg") == 0
        return False

    bodies = [b"%d" % n for n in range(3000)]
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        where = await group.name_server()
        async with Admin(where, timeout=30) as admin, Producer("pg", where) as producer:
            await admin.create_topic("T", queues=1)
            await producer.send_many("T", bodies)
            await drain(SimpleConsumer("cg", "T", where, concurrency=1), reject)
            leader = await group.leader()
            retries = partial(leader.reader.max_offset, "%RETRY%cg_T", 0)
            returned = retries()  # on a busy machine, the worker returns prefetched messages
            replaying = asyncio.create_task(admin.replay_dead_letters("cg"))
            while retries() < returned + 500:  # noqa: ASYNC110 (at once)
                await asyncio.sleep(0)
            assert not replaying.done()
            await group.crash(leader.config.dleger_self_id)
            await asyncio.gather(replaying, return_exceptions=True)
            await until(is_replayed)
        letters = [one.body for one in await pull_all(group, "%DLQ%cg")]
        copies = [one.body for one in await pull_all(group, "%RETRY%cg_T")][returned:]
    assert sorted(letters) == sorted(bodies)
    assert list(dict.fromkeys(copies)) == letters
    assert len(copies) <= len(bodies) + 256
