"""Polling, committing by hand, and reading single queues."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from ledgermq.client.consumer.pull import member as member_module
from ledgermq.client.consumer.pull.assignment import Assignment
from ledgermq.client.consumer.pull_consumer import PullConsumer
from ledgermq.client.errors import (
    BrokerRefused,
    InvalidArgument,
    NoLeader,
    RequestFailed,
    TopicNotFound,
)
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import response
from tests.support import until

Q0 = MessageQueue("T", "RaftNode00", 0)
COMMIT = RequestCode.UPDATE_CONSUMER_OFFSET


def consumer(cluster, topics="T", **kwargs):
    return PullConsumer("cg2", topics, cluster.nameserver, **({"start": "earliest"} | kwargs))


def offset(cluster, queue_id=0):
    return cluster.group.offsets.get(("cg2", "T", queue_id))


async def poll_all(c, count):
    got = []
    async with asyncio.timeout(10):
        while len(got) < count:
            got += await c.poll()
    return got


async def test_queues_are_assigned_when_the_start_returns(pair):
    async with consumer(pair, start="latest") as c:
        assert len(c.assigned()) == 4


async def test_stores_the_start_but_pulls_nothing_before_the_first_poll(cluster):
    cluster.put("T", 0, b"x")
    async with consumer(cluster, start="latest") as c:
        await until(lambda: c.committed(Q0))
        assert (offset(cluster), cluster.broker.count(RequestCode.PULL_MESSAGE)) == (1, 0)


class TestPoll:
    async def test_the_first_call_waits_for_the_first_pulls(self, cluster, monkeypatch):
        monkeypatch.setattr("ledgermq.client.consumer.pull_consumer._FIRST_POLL_S", 10)
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            assert await c.poll(timeout=0)

    async def test_returns_messages_in_queue_order(self, cluster):
        for i in range(10):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            got = await poll_all(c, 10)
        assert [m.body for m in got] == [b"%d" % i for i in range(10)]

    async def test_returns_at_most_max_messages(self, cluster):
        for i in range(10):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            assert len(await c.poll(max=4, timeout=10)) == 4
            assert len(await c.poll(max=100)) == 6

    async def test_returns_nothing_at_the_timeout(self, cluster):
        async with consumer(cluster) as c:
            assert await c.poll(timeout=0.05) == []

    async def test_returns_a_message_that_arrives_while_waiting(self, cluster):
        async with consumer(cluster) as c:
            task = asyncio.create_task(c.poll(timeout=10))
            await until(lambda: cluster.broker.count(RequestCode.PULL_MESSAGE) >= 2)
            cluster.put("T", 1, b"late")
            assert [m.body for m in await task] == [b"late"]

    async def test_returns_only_subscribed_tags(self, cluster):
        for tag in "ABC":
            cluster.put("T", 0, tag.encode(), TAGS=tag)
        async with consumer(cluster, {"T": "A || C"}) as c:
            assert [m.body for m in await poll_all(c, 2)] == [b"A", b"C"]

    async def test_rejects_a_max_below_1(self, cluster):
        async with consumer(cluster) as c:
            with pytest.raises(InvalidArgument, match="max=0"):
                await c.poll(max=0)

    async def test_cancelled_poll_loses_no_message(self, cluster):
        async with consumer(cluster) as c:
            task = asyncio.create_task(c.poll(timeout=10))
            await asyncio.sleep(0)
            task.cancel()
            await until(task.done)
            cluster.put("T", 0, b"x")
            assert [m.body for m in await poll_all(c, 1)] == [b"x"]


class TestCommit:
    async def test_commits_polled_messages(self, cluster):
        for i in range(10):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            await c.poll(max=4, timeout=10)
            assert offset(cluster) is None
            await c.commit()
            assert offset(cluster) == 4

    async def test_does_not_commit_automatically(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "COMMIT_S", 0.01)
        for i in range(40):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            await poll_all(c, 40)
            pulls = cluster.broker.count(RequestCode.PULL_MESSAGE)
            await until(lambda: cluster.broker.count(RequestCode.PULL_MESSAGE) > pulls)
        assert offset(cluster) is None
        assert cluster.broker.count(COMMIT) == 0

    async def test_uncommitted_messages_are_delivered_again(self, cluster):
        cluster.put("T", 0, b"x")
        for _ in range(2):
            async with consumer(cluster) as c:
                assert [m.body for m in await poll_all(c, 1)] == [b"x"]

    async def test_committed_messages_are_not_delivered_again(self, cluster):
        for i in range(3):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            await poll_all(c, 3)
            await c.commit()
        cluster.put("T", 0, b"new")
        async with consumer(cluster) as c:
            assert [m.body for m in await poll_all(c, 1)] == [b"new"]

    async def test_commit_waits_for_the_broker(self, cluster):
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            await poll_all(c, 1)
            await c.commit()
            assert not any(r.is_oneway for r in cluster.broker.requests(COMMIT))

    async def test_repeated_commit_sends_nothing(self, cluster):
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            await poll_all(c, 1)
            await until(lambda: len(c.assigned()) == 2)
            await until(
                lambda: all(a.process_queue is not None for a in c._member.assignments.values())
            )
            await c.commit()
            sent = cluster.broker.count(COMMIT)
            await c.commit()
            assert cluster.broker.count(COMMIT) == sent

    async def test_refused_commit_raises_and_can_be_repeated(self, cluster):
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            await poll_all(c, 1)
            cluster.broker.refuse(COMMIT, 26, "group not exist", times=2)
            with pytest.raises(BrokerRefused, match="group not exist"):
                await c.commit()
            cluster.broker.hooks.clear()
            await c.commit()
        assert offset(cluster) == 1

    async def test_commit_follows_a_new_leader(self, trio):
        trio.put("T", 0, b"x")
        async with consumer(trio) as c:
            await poll_all(c, 1)
            await trio.kill_leader("RaftNode00")
            task = asyncio.create_task(c.commit(timeout=10))
            await until(lambda: c._member.instance.routes._polls)
            trio.elect(trio.nodes["RaftNode00"][1])
            await task
        assert offset(trio) == 1

    async def test_commit_raises_no_leader_at_the_timeout(self, trio):
        trio.put("T", 0, b"x")
        async with consumer(trio) as c:
            await poll_all(c, 1)
            await trio.kill_leader("RaftNode00")
            with pytest.raises(NoLeader, match="commit offset"):
                await c.commit(timeout=0.2)

    async def test_commit_raises_if_the_broker_is_silent(self, cluster):
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            await poll_all(c, 1)
            cluster.broker.silent.add(COMMIT)
            with pytest.raises(RequestFailed, match="commit offset"):
                await c.commit(timeout=0.15)

    async def test_check_and_commit_share_the_timeout(self, cluster, monkeypatch):
        async def slow_check(_assignment, queue, _timeout_ms):
            await asyncio.sleep(0.2)
            return queue.committable

        async def commit(_queue, _offset, timeout_ms):
            timeouts_ms.append(timeout_ms)

        timeouts_ms = []
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            await poll_all(c, 1)
            monkeypatch.setattr(Assignment, "checked_offset", slow_check)
            monkeypatch.setattr(c._member.calls, "commit", commit)
            await c.commit(timeout=1)
            assert 0 < max(timeouts_ms) <= 801


class TestSingleQueues:
    async def test_returns_the_assigned_queues(self, cluster):
        async with consumer(cluster) as c:
            await until(lambda: c.assigned() == [Q0, Q0._replace(queue_id=1)])

    async def test_returns_the_readable_queues(self, cluster):
        async with consumer(cluster) as c:
            assert await c.queues("T") == [Q0, Q0._replace(queue_id=1)]
            with pytest.raises(TopicNotFound):
                await c.queues("Nope")

    async def test_read_by_offset(self, cluster):
        for i in range(10):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            pulled = await c.read(Q0, 4, max=3)
        assert [m.body for m in pulled.messages] == [b"4", b"5", b"6"]
        assert [m.queue_offset for m in pulled.messages] == [4, 5, 6]
        assert (pulled.next_offset, pulled.moved) == (7, False)
        assert (pulled.min_offset, pulled.max_offset) == (0, 10)

    async def test_read_does_not_change_the_group(self, cluster):
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            await c.read(Q0, 0)
            await c.read(Q0, 0)
        assert offset(cluster) is None

    async def test_read_at_the_end_returns_immediately(self, cluster):
        async with consumer(cluster) as c:
            pulled = await c.read(Q0, 0)
        assert (pulled.messages, pulled.next_offset) == ([], 0)

    async def test_read_waits_up_to_its_timeout(self, cluster):
        async with consumer(cluster) as c:
            task = asyncio.create_task(c.read(Q0, 0, timeout=5))
            await until(
                lambda: any(
                    p.ext["suspendTimeoutMillis"] == "5000"
                    for p in cluster.broker.requests(RequestCode.PULL_MESSAGE)
                )
            )
            cluster.put("T", 0, b"x")
            assert [m.body for m in (await task).messages] == [b"x"]

    async def test_read_filters_by_tag(self, cluster):
        for tag in "ABA":
            cluster.put("T", 0, tag.encode(), TAGS=tag)
        async with consumer(cluster) as c:
            pulled = await c.read(Q0, 0, tags="A")
        assert [m.queue_offset for m in pulled.messages] == [0, 2]
        assert pulled.next_offset == 3

    async def test_read_beyond_the_end_returns_the_next_offset(self, cluster):
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            pulled = await c.read(Q0, 50)
        assert (pulled.moved, pulled.next_offset) == (True, 1)

    async def test_read_of_an_unknown_broker_raises(self, cluster):
        async with consumer(cluster) as c:
            with pytest.raises(NoLeader, match="no node of nowhere"):
                await c.read(Q0._replace(broker_name="nowhere"), 0)

    async def test_returns_committed_and_queue_offsets(self, cluster):
        for i in range(10):
            cluster.put("T", 0, b"%d" % i)
        cluster.group.min_offsets["T", 0] = 3
        async with consumer(cluster) as c:
            assert await c.min_offset(Q0) == 3
            assert await c.max_offset(Q0) == 10
            assert await c.committed(Q0) is None
            cluster.group.offsets["cg2", "T", 0] = 5
            assert await c.committed(Q0) == 5

    async def test_refused_offset_query_raises(self, cluster):
        cluster.broker.hooks[RequestCode.GET_MAX_OFFSET] = lambda _c, _r: response(29, "queue id")
        async with consumer(cluster) as c:
            with pytest.raises(BrokerRefused, match="queue id"):
                await c.max_offset(Q0)


class TestSeek:
    @pytest.mark.parametrize(
        ("to", "wanted"),
        [
            (1, [b"1", b"2"]),
            ("earliest", [b"0", b"1", b"2"]),
            ("latest", []),
            (datetime(2020, 1, 1, tzinfo=UTC), [b"0", b"1", b"2"]),
            (datetime.now(UTC) + timedelta(days=1), []),
        ],
    )
    async def test_moves_this_member_in_one_queue(self, cluster, to, wanted):
        for i in range(3):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            await poll_all(c, 3)
            assert c.stats.in_progress == 3
            await c.commit()
            assert (c.stats.delivered, c.stats.acknowledged, c.stats.in_progress) == (3, 3, 0)
            await c.seek(Q0, to)
            assert offset(cluster) == 3
            cluster.put("T", 0, b"new")
            got = await poll_all(c, len(wanted) + 1)
            assert [m.body for m in got] == [*wanted, b"new"]
            await c.commit()
        assert offset(cluster) == 4

    async def test_refuses_to_seek_without_a_valid_queue_and_offset(self, cluster):
        async with consumer(cluster) as c:
            await until(lambda: len(c.assigned()) == 2)
            for queue, to in ((Q0._replace(queue_id=9), 0), (Q0, -1), (Q0, None)):
                with pytest.raises(InvalidArgument):
                    await c.seek(queue, to)
