"""A queue moves between two ordered consumers while the leader changes."""

import asyncio

import pytest

from ledgermq import Consumer
from ledgermq.client.consumer import member
from ledgermq.remoting.bodies.stats import MessageQueue
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import send_request


@pytest.mark.thorough
@pytest.mark.parametrize("is_killed", [False, True], ids=["transfer", "crash"])
async def test_a_handler_keeps_its_queue_at_a_new_leader(tmp_path, monkeypatch, is_killed) -> None:
    monkeypatch.setattr(member, "_REBALANCE_RETRY_S", 0.02)  # the waiting member asks first
    first, second, go_on = [], [], asyncio.Event()

    async def slow(message) -> None:
        first.append(message)
        await go_on.wait()

    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.followers()
        await group.create_topic("T", 2)
        where, leader = await group.name_server(), await group.leader()
        for queue_id in range(2):
            for body in (b"1", b"2"):
                await group.ask(leader, send_request("T", body, queue_id=queue_id))
        one, two = (Consumer("CG", "T", where, ordered=True, start="earliest") for _ in range(2))
        async with one:
            running = [asyncio.create_task(one.run(slow))]
            await until(lambda: len(first) == 2)
            async with two:
                running.append(asyncio.create_task(two.run(second.append)))
                await until(lambda: [q.topic for q in one._member._leaving] == ["T"])
                (moved,) = one._member._leaving
                await until(lambda: moved in two._member._locks._refused)
                key = MessageQueue(**moved._asdict())
                if is_killed:
                    await group.crash(leader.config.dleger_self_id)
                else:
                    await group.hand_over(leader)
                locks = (await group.leader(other_than=leader)).requests.locks
                await until(lambda: locks.holder("CG", key))
                assert locks.holder("CG", key) == one._member.instance.client_id
                go_on.set()
                await until(lambda: second)
        await asyncio.gather(*running)
    assert [message.body for message in second] == [b"2"]
