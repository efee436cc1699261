"""The push consumer: delivery to loops and handlers, acknowledgement, redelivery."""

import asyncio
import time

import pytest

from ledgermq.base import budget
from ledgermq.client.consumer.pull import settlement
from ledgermq.client.consumer.pull.settlement import Settlement
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.errors import ClientClosed, InvalidArgument
from ledgermq.remoting.codes import RequestCode
from tests.support import until

BACK = RequestCode.CONSUMER_SEND_MSG_BACK
RETRY = "%RETRY%cg"


def consumer(cluster, topics="T", **kwargs):
    return Consumer(
        "cg", topics, cluster.nameserver, **({"start": "earliest", "retry_delay": 0} | kwargs)
    )


def fill(cluster, count, **properties):
    for i in range(count):
        cluster.put("T", 0, b"%d" % i, **properties)


def committed(cluster, queue_id=0, topic="T"):
    return cluster.group.offsets.get(("cg", topic, queue_id))


async def failing_loop(c):
    async for _ in c:
        raise ValueError("mine")


async def failing_consumer(made):
    async with made as c:
        async for _ in c:
            raise ValueError("mine")


async def stuck_loop(c):
    async for _ in c:
        await asyncio.Event().wait()


class TestLoop:
    async def test_messages_arrive_with_tag_keys_and_properties(self, cluster):
        cluster.put("T", 1, b"hi", TAGS="A", KEYS="k1 k2", own="v", UNIQ_KEY="ID")
        async with consumer(cluster) as c:
            message = await anext(aiter(c))
        assert (message.topic, message.body, message.tag) == ("T", b"hi", "A")
        assert message.keys == ["k1", "k2"]
        assert message.properties["own"] == "v"
        assert (message.broker_name, message.queue_id) == ("RaftNode00", 1)
        assert (message.queue_offset, message.msg_id) == (0, "ID")

    async def test_delivers_messages_sent_after_the_start(self, cluster):
        async with consumer(cluster) as c:
            first = asyncio.create_task(anext(aiter(c)))
            await until(lambda: cluster.broker.count(RequestCode.PULL_MESSAGE) >= 2)
            cluster.put("T", 1, b"late")
            assert (await first).body == b"late"

    async def test_end_of_loop_body_acknowledges(self, cluster):
        fill(cluster, 3)
        async with consumer(cluster) as c:
            seen = []
            async for message in c:
                seen.append(message.body)
                if len(seen) == 3:
                    assert held_of(c, 0)[0].committable == 2
                    break
        assert seen == [b"0", b"1", b"2"]
        assert committed(cluster) == 3

    async def test_break_acknowledges_immediately(self, cluster):
        fill(cluster, 2)
        async with consumer(cluster) as c:
            async for _ in c:
                break
            assert held_of(c, 0)[0].committable == 1
        assert committed(cluster) == 1

    async def test_return_acknowledges(self, cluster):
        fill(cluster, 2)

        async def first():
            async with consumer(cluster) as c:
                async for message in c:
                    return message
            return None

        assert (await first()).body == b"0"
        assert committed(cluster) == 1

    async def test_uncaught_error_sends_message_back(self, cluster):
        fill(cluster, 2)
        with pytest.raises(ValueError, match="mine"):
            await failing_consumer(consumer(cluster))
        (back,) = cluster.broker.requests(BACK)
        assert back.ext["group"] == "cg"
        assert back.ext["originTopic"] == "T"
        assert back.ext["delayLevel"] == "0"
        assert back.ext["maxReconsumeTimes"] == "16"
        assert committed(cluster) == 1
        assert len(cluster.group.records[RETRY, 0]) == 1

    async def test_error_caught_outside_the_loop_sends_message_back(self, cluster):
        fill(cluster, 2)
        async with consumer(cluster) as c:
            with pytest.raises(ValueError, match="mine"):
                await failing_loop(c)
            bodies = []
            async for message in c:
                bodies.append((message.body, message.reconsume_times))
                if len(bodies) == 2:
                    break
        assert sorted(bodies) == [(b"0", 1), (b"1", 0)]
        assert cluster.broker.count(BACK) == 1

    async def test_error_caught_before_close_sends_message_back(self, cluster):
        fill(cluster, 1)
        async with consumer(cluster) as c:
            with pytest.raises(ValueError, match="mine"):
                await failing_loop(c)
        assert cluster.broker.count(BACK) == 1

    async def test_error_caught_in_the_loop_body_acknowledges(self, cluster):
        fill(cluster, 1)
        async with consumer(cluster) as c:
            async for _ in c:
                with pytest.raises(ValueError, match="x"):
                    raise ValueError("x")
                break
        assert cluster.broker.count(BACK) == 0
        assert committed(cluster) == 1

    async def test_cancellation_leaves_the_message_unacknowledged(self, cluster):
        fill(cluster, 3)
        got = asyncio.Event()

        async def work():
            async with consumer(cluster) as c:
                async for message in c:
                    if message.body == b"1":
                        got.set()
                        await asyncio.Event().wait()

        task = asyncio.create_task(work())
        await got.wait()
        task.cancel()
        await until(task.done)
        assert task.cancelled()
        assert committed(cluster) == 1
        assert cluster.broker.count(BACK) == 0

    async def test_timeout_around_the_loop_sends_message_back(self, cluster):
        fill(cluster, 2)
        async with consumer(cluster) as c:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(stuck_loop(c), 0.5)
            async for message in c:
                assert message.body == b"1"
                break
        assert cluster.broker.count(BACK) == 1
        assert committed(cluster) == 2

    async def test_redelivered_message_has_its_original_topic(self, cluster):
        fill(cluster, 1)
        async with consumer(cluster) as c:
            with pytest.raises(ValueError, match="mine"):
                await failing_loop(c)
            message = await anext(aiter(c))
        assert (message.topic, message.reconsume_times) == ("T", 1)
        assert committed(cluster, topic=RETRY) == 1

    async def test_two_loops_share_the_messages(self, cluster):
        fill(cluster, 40)
        seen: list[bytes] = []
        async with consumer(cluster) as c:

            async def loop():
                async for message in c:
                    seen.append(message.body)
                    await asyncio.sleep(0)

            tasks = [asyncio.create_task(loop()) for _ in range(2)]
            await until(lambda: len(seen) == 40)
            await c.close()
            await asyncio.gather(*tasks)
        assert sorted(seen) == sorted(b"%d" % i for i in range(40))

    async def test_close_from_another_task_ends_the_loop(self, cluster):
        async with consumer(cluster) as c:
            task = asyncio.create_task(anext(aiter(c)))
            await asyncio.sleep(0)
            await c.close()
            with pytest.raises(StopAsyncIteration):
                await task
            with pytest.raises(ClientClosed):
                await anext(aiter(c))

    @pytest.mark.parametrize("acks", [False, True])
    async def test_last_message_of_a_manual_iterator_needs_an_ack(self, cluster, caplog, acks):
        fill(cluster, 3)
        async with consumer(cluster) as c:
            kept = aiter(c)
            await anext(kept)
            last = await anext(kept)
            if acks:
                await last.ack()
        assert (committed(cluster), cluster.broker.count(BACK)) == (1 + acks, 0)
        assert ("call message.ack()" in caplog.text) != acks

    async def test_error_caught_behind_a_generator_does_not_acknowledge(self, cluster):
        fill(cluster, 2)

        async def decoded(c):
            async for message in c:
                yield message

        async with consumer(cluster) as c:
            with pytest.raises(ValueError, match="mine"):
                await failing_loop(decoded(c))
        assert committed(cluster) == 0

    async def test_manual_iterator_sends_back_after_an_error(self, cluster):
        fill(cluster, 2)
        kept = []

        async def work():
            async with consumer(cluster) as c:
                kept.append(aiter(c))
                await anext(kept[0])
                raise ValueError("mine")

        with pytest.raises(ValueError, match="mine"):
            await work()
        assert cluster.broker.count(BACK) == 1


class TestTags:
    async def test_delivers_only_subscribed_tags(self, cluster):
        for tag in "ABCAB":
            cluster.put("T", 0, tag.encode(), TAGS=tag)
        seen = []
        async with consumer(cluster, {"T": "A || B"}) as c:
            async for message in c:
                seen.append(message.body)
                if len(seen) == 4:
                    break
        assert seen == [b"A", b"B", b"A", b"B"]

    async def test_distinguishes_tags_with_the_same_hash(self, cluster):
        cluster.put("T", 0, b"wrong", TAGS="BB")
        cluster.put("T", 0, b"right", TAGS="Aa")
        async with consumer(cluster, {"T": "Aa"}) as c:
            async for message in c:
                assert message.body == b"right"
                break
        assert committed(cluster) == 2

    async def test_commits_past_filtered_messages(self, cluster):
        fill(cluster, 100, TAGS="other")
        async with consumer(cluster, {"T": "mine"}) as c:
            await until(lambda: held_of(c, 0))
            await until(lambda: held_of(c, 0)[0].committable == 100)
        assert committed(cluster) == 100


class TestRun:
    async def test_handlers_run_concurrently(self, cluster):
        fill(cluster, 10)
        at_once, most, done = 0, 0, 0

        async def handler(message):
            nonlocal at_once, most, done
            at_once += 1
            most = max(most, at_once)
            await until(lambda: most == 4 or done >= 8)
            at_once -= 1
            done += 1

        async with consumer(cluster, concurrency=4) as c:
            task = asyncio.create_task(c.run(handler))
            await until(lambda: done == 10)
            await c.close()
            await task
        assert most == 4
        assert committed(cluster) == 10

    @pytest.mark.parametrize("how", ["run", "loop"])
    async def test_handlers_that_await_nothing_let_other_tasks_run(self, cluster, monkeypatch, how):
        """Otherwise a backlog would hold back heartbeats, and the request to stop."""
        monkeypatch.setattr(budget, "_ITERATION_MS", 1)
        fill(cluster, 50)
        turns, seen = 0, []

        def handler(_):
            seen.append(turns)
            time.sleep(0.002)

        async def loop(c):
            async for message in c:
                handler(message)

        async with consumer(cluster, concurrency=4) as c:
            task = asyncio.create_task(c.run(handler) if how == "run" else loop(c))
            while len(seen) < 50:
                turns += 1
                await asyncio.sleep(0)
            await c.close()
            await task
        assert len(set(seen)) > 40

    async def test_run_starts_and_closes_the_consumer(self, cluster):
        fill(cluster, 3)
        seen = []
        c = consumer(cluster)

        async def handler(message):
            seen.append(message.body)

        task = asyncio.create_task(c.run(handler))
        await until(lambda: len(seen) == 3)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert c._member.instance.transport.closed

    async def test_accepts_a_plain_function(self, cluster):
        fill(cluster, 3)
        seen = []
        async with consumer(cluster) as c:
            task = asyncio.create_task(c.run(lambda m: seen.append(m.body)))
            await until(lambda: len(seen) == 3)
            await c.close()
            await task
        assert cluster.broker.count(BACK) == 0

    async def test_failing_handler_gets_the_message_again(self, cluster, caplog):
        fill(cluster, 5)
        seen = []

        async def handler(message):
            seen.append((message.body, message.reconsume_times))
            if message.body == b"2" and message.reconsume_times < 2:
                raise ValueError("not yet")

        async with consumer(cluster) as c:
            task = asyncio.create_task(c.run(handler))
            await until(lambda: (b"2", 2) in seen)
            await c.close()
            await task
        assert sorted(seen) == sorted([(b"%d" % i, 0) for i in range(5)] + [(b"2", 1), (b"2", 2)])
        assert "not yet" in caplog.text
        assert committed(cluster) == 5

    async def test_retry_delay_doubles_up_to_the_maximum(self, cluster, monkeypatch):
        delays = []

        def soon(self, delay_s, action):
            delays.append(delay_s)
            asyncio.get_running_loop().call_soon(action)

        monkeypatch.setattr(Settlement, "_call_later", soon)
        fill(cluster, 1)

        async def handler(message):
            if message.reconsume_times < 7:
                raise ValueError

        async with consumer(cluster, retry_delay=0.5) as c:
            task = asyncio.create_task(c.run(handler))
            await until(lambda: committed(cluster, topic="%RETRY%cg") == 7)
            await c.close()
            await task
        assert delays == [0.5, 1, 2, 4, 8, 16, 30]

    async def test_retry_delay_does_not_block_others_and_ends_at_close(self, cluster):
        fill(cluster, 3)
        seen = []

        async def handler(message):
            seen.append(message.body)
            if message.body == b"0":
                raise ValueError

        async with consumer(cluster, retry_delay=30) as c:
            task = asyncio.create_task(c.run(handler))
            await until(lambda: len(seen) == 3 and not c.stats.in_progress)
            assert cluster.broker.count(BACK) == 0
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        assert cluster.broker.count(BACK) == 1
        assert committed(cluster) == 3

    async def test_close_cancels_pending_retries(self, cluster):
        cluster.broker.refuse(BACK, 1, "store is broken")
        fill(cluster, 1)

        async def handler(message):
            raise ValueError

        async with consumer(cluster, retry_delay=60) as c:
            task = asyncio.create_task(c.run(handler))
            await until(lambda: c._settlement._timers)
            await c.close()
            assert cluster.broker.count(BACK) == 1
            assert all(timer.cancelled() for timer in c._settlement._timers)
            await task

    async def test_sends_max_retries_to_the_broker(self, cluster):
        fill(cluster, 1)

        async def handler(message):
            raise ValueError

        async with consumer(cluster, max_retries=3) as c:
            task = asyncio.create_task(c.run(handler))
            await until(lambda: cluster.broker.count(BACK))
            await c.close()
            await task
        assert cluster.broker.requests(BACK)[0].ext["maxReconsumeTimes"] == "3"

    async def test_cancellation_leaves_messages_in_progress_unacknowledged(self, cluster):
        fill(cluster, 3)
        working = asyncio.Event()

        async def handler(message):
            if message.body != b"0":
                working.set()
                await asyncio.Event().wait()

        async with consumer(cluster, drain_timeout=0) as c:
            task = asyncio.create_task(c.run(handler))
            await working.wait()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        assert committed(cluster) == 1
        assert cluster.broker.count(BACK) == 0

    async def test_redelivers_locally_if_send_back_fails(self, cluster, monkeypatch, caplog):
        monkeypatch.setattr(settlement, "_REDELIVER_S", 0.01)
        cluster.broker.refuse(BACK, 1, "store is broken")
        fill(cluster, 1)
        seen = []

        async def handler(message):
            seen.append(message.reconsume_times)
            if len(seen) < 3:
                raise ValueError

        async with consumer(cluster) as c:
            task = asyncio.create_task(c.run(handler))
            await until(lambda: len(seen) == 3)
            await c.close()
            await task
        assert seen == [0, 1, 2]
        assert "store is broken" in caplog.text
        assert committed(cluster) == 1

    async def test_does_not_commit_a_message_awaiting_retry(self, cluster):
        cluster.broker.refuse(BACK, 1, "store is broken")
        fill(cluster, 2)
        seen = []

        async def handler(message):
            seen.append(message.body)
            if message.body == b"0":
                raise ValueError

        async with consumer(cluster) as c:
            task = asyncio.create_task(c.run(handler))
            await until(
                lambda: len(seen) == 2 and cluster.broker.count(BACK) and c._settlement._timers
            )
            await c.close()
            await task
        assert committed(cluster) == 0

    async def test_refuses_to_run_after_close(self, cluster):
        async with consumer(cluster) as c:
            pass
        with pytest.raises(ClientClosed):
            await c.run(lambda _m: None)


class TestFlowControl:
    async def test_pulling_pauses_at_the_message_limit(self, cluster):
        fill(cluster, 300)
        async with consumer(cluster, max_cached_messages=64) as c:
            await until(lambda: c._member.assignments and len(c._member.ready.messages) == 64)
            pulls = cluster.broker.count(RequestCode.PULL_MESSAGE)
            seen = 0
            async for _ in c:
                seen += 1
                assert len(c._member.ready.messages) <= 96
                if seen == 300:
                    break
        assert cluster.broker.count(RequestCode.PULL_MESSAGE) > pulls
        assert committed(cluster) == 300

    async def test_pulling_pauses_at_the_byte_limit(self, cluster):
        for _ in range(100):
            cluster.put("T", 0, b"x" * 1000)
        async with consumer(cluster, max_cached_bytes=20_000) as c:
            await until(lambda: len(c._member.ready.messages) == 32)
            assert held_of(c, 0)[0].cached_bytes == 32_000


@pytest.mark.parametrize(
    ("kwargs", "words"),
    [
        ({"concurrency": 0}, "concurrency"),
        ({"start": "yesterday"}, "yesterday"),
        ({"start": -5}, "-5"),
        ({"topics": {}}, "no topic"),
        ({"topics": {"T": "||"}}, "no tag"),
        ({"nameserver": "nonsense"}, "nonsense"),
    ],
)
def test_rejects_invalid_arguments(kwargs, words):
    arguments = {"group": "cg", "topics": "T", "nameserver": "h:1"} | kwargs
    with pytest.raises(InvalidArgument, match=words):
        Consumer(**arguments)


def held_of(c, queue_id, topic="T"):
    """The process queue of an assigned queue; empty if it is not assigned."""
    mine = c._member.assignments.values()
    return [
        a.process_queue
        for a in mine
        if a.queue[::2] == (topic, queue_id) and a.process_queue is not None
    ]
