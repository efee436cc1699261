"""Clients pop messages that only the archive has."""

import asyncio
from pathlib import Path

import pytest

from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.message import decode_records
from tests.support import until
from tests.support.pops import ack_request, pop_all, pop_request
from tests.support.requests import group_request, topic_request

from .old_messages import archived, numbers, queue_request

pytestmark = pytest.mark.thorough


async def test_popped_messages_stay_invisible_and_return_after_a_failover(tmp_path: Path) -> None:
    async with archived(tmp_path, nodes=3) as group:
        leader = await group.leader()
        await group.fill("T", 6)
        local = await group.ask(leader, pop_request(maxMsgNums=2, invisibleTime=3_600_000))
        await group.archive()
        old = await group.ask_until(leader, pop_request(invisibleTime=3_600_000))
        assert numbers(decode_records(old.body)) == [2, 3, 4, 5]
        await group.archive()  # with the notes of both pops
        await group.crash(leader.config.dleger_self_id)
        leader = await group.leader()
        assert (await group.ask(leader, pop_request())).code == 210

        for popped in (local, old):
            acked, returned, *_ = decode_records(popped.body)
            assert (await group.ask(leader, ack_request(popped, acked))).code == 0
            reply = await group.ask(leader, ack_request(popped, returned, invisibleTime=0))
            assert reply.code == 0, reply.remark
        await until(lambda: leader.reader.max_offset("%RETRY%CG_T", 0) == 2, what="the retries")
        found = await pop_all(group, leader)
        assert sorted((int(m.body), m.reconsume_times) for m in found) == [(1, 1), (3, 1)]


async def test_ordered_pops_continue_from_the_archive_into_the_log(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        app = await group.leader()
        await group.fill("T", 7)
        await group.archive()
        await group.send("T", b"7")
        received = []
        while (reply := await group.ask(app, pop_request(order="true", maxMsgNums=3))).code == 0:
            assert (await group.ask(app, pop_request(order="true"))).code == 210
            for message in decode_records(reply.body):
                received.append(int(message.body))
                assert (await group.ask(app, ack_request(reply, message))).code == 0
        assert received == list(range(8))


async def test_held_pop_searches_the_archive_for_its_tag(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        for count in (1, 1, 2):
            await group.fill("T", count)
            await group.archive()
        reply = await group.ask(await group.leader(), pop_request(exp="odd", pollTime=50_000))
        assert [m.queue_offset for m in decode_records(reply.body)] == [3]


async def test_absent_bucket_loses_no_pop_and_no_redelivery(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        app = await group.leader()
        await group.fill("T", 3)
        first = await group.ask(app, pop_request(maxMsgNums=1))
        await group.archive()
        await group.send("T", b"100", queue_id=1)
        group.store.is_down = True
        (message,) = decode_records(first.body)
        assert (await group.ask(app, ack_request(first, message, invisibleTime=0))).code == 0
        assert numbers(decode_records((await group.ask(app, pop_request())).body)) == [100]
        reply = await group.ask(app, pop_request())
        assert (reply.code, "the store is down" in reply.remark) == (1, True)
        waits = queue_request(RequestCode.NOTIFICATION, consumerGroup="CG", pollTime=0, bornTime=0)
        assert (await group.ask(app, waits)).ext["hasMsg"] == "true"

        group.store.is_down, received = False, []
        async with asyncio.timeout(60):
            while len(received) < 3:
                reply = await group.ask_until(app, pop_request(pollTime=1000))
                received += numbers(decode_records(reply.body))
        assert sorted(received) == [0, 1, 2]


async def test_unread_messages_are_not_copied_while_the_archive_has_them(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        app = await group.leader()
        await group.ask(app, topic_request("T", 2, attributes="+keep.unread.for=CG"))
        await group.fill("T", 5)
        await group.archive()
        assert "%RETRY%CG_T" not in app.metadata.topics
        assert numbers(await pop_all(group, app)) == list(range(5))


@pytest.mark.thorough
async def test_a_waiting_key_is_read_from_the_archive_after_a_failover(tmp_path: Path) -> None:
    async with archived(tmp_path, nodes=3) as group:
        leader = await group.leader()
        await group.fill("T", 7)
        await group.followers()
        assert (await group.ask(leader, group_request("CG", "+order.by=key"))).code == 0
        reply = await group.ask(leader, pop_request(invisibleTime=3_600_000))
        await group.archive()  # with the notes of the row
        await group.send("T", b"7")
        await group.crash(leader.config.dleger_self_id)
        leader, received = await group.leader(), []
        assert (await group.ask(leader, pop_request())).code == 210
        while True:
            for message in decode_records(reply.body):
                received.append(int(message.body))
                assert (await group.ask(leader, ack_request(reply, message))).code == 0
            if len(received) >= 8:
                break
            reply = await group.ask_until(leader, pop_request(lmqPerKey=3))
        assert received == list(range(8))
