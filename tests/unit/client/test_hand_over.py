"""Queues that move between members: no message under way is handled twice."""

import asyncio
import collections
from typing import Any

import pytest

from ledgermq import Consumer, MessageExt, Reject
from ledgermq.client.consumer.pull import member as member_module
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import response
from tests.support import until

COUNT = 120


def consumer(cluster: Any, **more: Any) -> Consumer:
    return Consumer("cg", "T", cluster.nameserver, start="earliest", **more)


def queues(c: Consumer) -> set[int]:
    return {q.queue_id for q in c._member.assignments if q.topic == "T"}


@pytest.fixture(autouse=True)
def fast_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_module, "_REBALANCE_RETRY_S", 0.05)


async def test_nothing_is_handled_twice_while_members_come_and_go(cluster: Any) -> None:
    cluster.topics["T"] = 8
    for number in range(COUNT):
        cluster.put("T", number % 8, b"%d" % number)
    handled: collections.Counter[bytes] = collections.Counter()

    async def handle(message: MessageExt) -> None:
        await asyncio.sleep(0.02)
        handled[message.body] += 1

    members, running = [], []
    for number in range(4):
        members.append(consumer(cluster, concurrency=4))
        running.append(asyncio.create_task(members[-1].run(handle)))
        await until(lambda n=number: queues(members[n]), what="a queue")  # type: ignore[misc]
    await members[0].close()
    await until(lambda: len(handled) == COUNT, 20, "all messages")
    for member in members:
        await member.close()
    await asyncio.wait(running)
    assert handled.total() == COUNT


async def test_a_slow_message_is_given_back_and_holds_nothing_up(cluster: Any) -> None:
    """A queue moves after `drain_timeout`; what was done behind the slow message stays done."""
    for number in range(8):
        cluster.put("T", number % 2, b"%d" % number)
    seen: collections.Counter[bytes] = collections.Counter()

    async def handle(message: MessageExt) -> None:
        seen[message.body] += 1
        if message.body in {b"0", b"1"} and seen[message.body] == 1:
            await asyncio.Event().wait()

    async with consumer(cluster, drain_timeout=0.2) as one:
        first = asyncio.create_task(one.run(handle))
        await until(lambda: len(seen) == 8, what="the first deliveries")
        async with consumer(cluster) as two:
            second = asyncio.create_task(two.run(handle))
            await until(lambda: seen.total() == 9, what="the slow message of the queue that moves")
            second.cancel()
            await asyncio.wait([second])
        assert sorted(seen.values()) == [1] * 7 + [2]
        first.cancel()
        await asyncio.wait([first])


async def test_a_queue_waits_for_messages_on_their_way_back(cluster: Any) -> None:
    """Else they would be sent back twice, and come again although they are dead letters."""
    cluster.topics["T"] = 2
    for number in range(4):
        cluster.put("T", number % 2, b"%d" % number)
    back, answer = RequestCode.CONSUMER_SEND_MSG_BACK, asyncio.Event()

    async def held(*request: Any) -> Any:
        await answer.wait()
        return cluster.broker._send_back(*request)

    cluster.broker.hooks[back] = held

    async def handle(message: MessageExt) -> None:
        if message.body in {b"0", b"1"}:
            raise Reject("no JSON")

    async with consumer(cluster) as one:
        running = asyncio.create_task(one.run(handle))
        await until(lambda: cluster.broker.count(back) == 2 and one.stats.acknowledged == 2)
        async with consumer(cluster) as two:
            await until(lambda: len(queues(one)) == 1, what="a queue that moves")
            assert not queues(two)
            answer.set()
            await until(lambda: queues(two), what="the queue at the other member")
            await one.close()
            await running
    assert cluster.broker.count(back) == 2
    assert sorted(cluster.bodies("%DLQ%cg")) == [b"0", b"1"]


@pytest.mark.parametrize(
    ("others", "waits"),
    [
        pytest.param(0, False, id="a member alone waits for no lock of a dead one"),
        pytest.param(1, True, id="a member waits for the lock of another one, but not for ever"),
    ],
)
async def test_locks_of_others(cluster: Any, others: int, waits: bool) -> None:
    cluster.topics["T"] = 1 + others
    async with consumer(cluster) as first:
        await until(lambda: len(queues(first)) == 1 + others, what="all queues")
        for key in cluster.broker.locks:
            cluster.broker.locks[key] = "a dead one"
        if not others:
            await first.close()
            cluster.broker.locks = dict.fromkeys(cluster.broker.locks, "a dead one")
        async with consumer(cluster, drain_timeout=0) as c:
            c._member._locks._patience_s = 0.3 if waits else 60  # type: ignore[union-attr]
            await until(lambda: queues(c), what="a queue")
            assert cluster.broker.count(RequestCode.LOCK_BATCH_MQ) > 1


async def test_an_unreadable_response_to_a_lock_is_asked_again(cluster: Any) -> None:
    hooks, lock = cluster.broker.hooks, RequestCode.LOCK_BATCH_MQ
    hooks[lock] = lambda *_: response(ResponseCode.SUCCESS, body=b"<html>")
    cluster.put("T", 0, b"x")
    async with consumer(cluster, ordered=True) as c:
        await until(lambda: cluster.broker.count(lock) > 2)
        assert not queues(c)
        del hooks[lock]
        assert (await anext(aiter(c))).body == b"x"


async def test_a_lock_whose_response_was_lost_is_released(cluster: Any) -> None:
    broker, lock = cluster.broker, RequestCode.LOCK_BATCH_MQ
    cluster.topics["T"] = 2

    def lose_responses(connection: Any, command: Any) -> Any:
        answer = broker._lock(connection, command)
        if first._member.instance.client_id.encode() not in command.body:
            return answer
        return response(ResponseCode.SUCCESS, body=b"lost")

    first = consumer(cluster, ordered=True, timeout=0.5)
    broker.hooks[lock] = lose_responses
    async with first:
        await until(lambda: {q.queue_id for q in broker.locks if q.topic == "T"} == {0, 1})
        async with consumer(cluster, ordered=True) as second:
            await until(lambda: queues(second), what="a queue")
