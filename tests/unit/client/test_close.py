"""Messages in progress when a client closes or a task is cancelled."""

import asyncio
import threading

import pytest

from ledgermq import sync
from ledgermq.client.consumer.pull_consumer import PullConsumer
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.decisions import Reject
from ledgermq.client.errors import ClientClosed, SendManyFailed
from ledgermq.client.producer.producer import Producer
from ledgermq.client.result import MessageQueue, SendResult
from ledgermq.remoting.codes import RequestCode
from tests.support import until

QUEUE = MessageQueue("T", "RaftNode00", 0)


def fill(cluster, count):
    for i in range(count):
        cluster.put("T", 0, b"%d" % i)


def consumer(cluster, **kwargs):
    return Consumer("cg", "T", cluster.nameserver, start="earliest", retry_delay=0, **kwargs)


class TestConsumer:
    async def test_exit_does_not_acknowledge_messages_of_other_tasks(self, cluster):
        fill(cluster, 3)
        begun = []

        async def work(c):
            async for message in c:
                begun.append(message.body)
                await asyncio.Event().wait()

        async with consumer(cluster, drain_timeout=0) as c:
            workers = [asyncio.create_task(work(c)) for _ in range(2)]
            await until(lambda: len(begun) == 2)
        assert not cluster.group.offsets.get(("cg", "T", 0))
        for worker in workers:
            worker.cancel()
        await asyncio.gather(*workers, return_exceptions=True)
        async with consumer(cluster) as c:
            assert (await anext(aiter(c))).body == b"0"

    async def test_handler_that_awaited_a_cancelled_task_has_failed(self, cluster):
        """`run` itself was not cancelled and continues."""
        fill(cluster, 3)
        seen = []

        async def handler(message):
            seen.append(message.body)
            if message.body == b"0":
                inner = asyncio.create_task(asyncio.Event().wait())
                inner.cancel()
                await inner

        running = asyncio.create_task(consumer(cluster, concurrency=1).run(handler))
        await until(lambda: len(seen) == 3)
        assert not running.done()
        running.cancel()
        await asyncio.wait([running])
        assert cluster.broker.count(RequestCode.CONSUMER_SEND_MSG_BACK) == 1

    async def test_next_run_gets_the_messages_of_a_cancelled_run(self, cluster):
        fill(cluster, 5)
        begun, seen = [], []

        async def stuck(message):
            begun.append(message.body)
            await asyncio.Event().wait()

        async with consumer(cluster, concurrency=2, drain_timeout=0) as c:
            running = asyncio.create_task(c.run(stuck))
            await until(lambda: len(begun) == 2)
            running.cancel()
            await asyncio.wait([running])
            running = asyncio.create_task(c.run(lambda message: seen.append(message.body)))
            await until(lambda: len(seen) == 5)
            running.cancel()
            await asyncio.wait([running])
        assert sorted(seen) == [b"%d" % i for i in range(5)]
        assert cluster.group.offsets["cg", "T", 0] == 5

    async def test_message_is_kept_if_send_back_is_cancelled(self, cluster):
        fill(cluster, 1)
        back = RequestCode.CONSUMER_SEND_MSG_BACK
        cluster.broker.silent.add(back)

        async def failing(c):
            async for _ in c:
                raise ValueError("mine")

        async with consumer(cluster) as c:
            with pytest.raises(ValueError, match="mine"):
                await failing(c)
            waiting = asyncio.create_task(anext(aiter(c)))
            await until(lambda: cluster.broker.count(back) == 1)
            waiting.cancel()
            await asyncio.wait([waiting])
            assert (await anext(aiter(c))).body == b"0"

    async def test_close_waits_for_messages_on_their_way_back(self, cluster):
        """Else they would be sent back twice, and come again although they are dead letters."""
        fill(cluster, 2)
        back, answer = RequestCode.CONSUMER_SEND_MSG_BACK, asyncio.Event()

        async def held(*request):
            await answer.wait()
            return cluster.broker._send_back(*request)

        cluster.broker.hooks[back] = held

        async def handle(message):
            if message.body == b"0":
                raise Reject("no JSON")

        async with consumer(cluster) as c:
            running = asyncio.create_task(c.run(handle))
            await until(lambda: cluster.broker.count(back) == 1 and c.stats.acknowledged == 1)
            closing = asyncio.create_task(c.close())
            await asyncio.sleep(0)
            answer.set()
            await asyncio.wait([closing, running])
        assert cluster.broker.count(back) == 1
        assert cluster.bodies("%DLQ%cg") == [b"0"]

    async def test_close_ends_a_call_that_waits_for_a_leader(self, trio):
        async with PullConsumer("cg", "T", trio.nameserver) as c:
            await trio.kill_leader("RaftNode00")
            asking = asyncio.create_task(c.max_offset(QUEUE))
            await until(lambda: c._member.instance.routes._polls)
            await c.close()
            with pytest.raises(ClientClosed, match="looked for a leader"):
                await asking

    async def test_manual_iteration_with_timeouts_commits_all_but_the_last_message(self, cluster):
        fill(cluster, 3)
        async with consumer(cluster) as c:
            messages = aiter(c)
            for _ in range(2):
                await asyncio.wait_for(anext(messages), 10)
        assert cluster.group.offsets["cg", "T", 0] == 1


class TestProducer:
    @pytest.mark.parametrize("led", [True, False], ids=["leader", "no leader"])
    async def test_close_fails_pending_sends(self, trio, led):
        producer = await Producer("pg", trio.nameserver).start()
        await producer.send("T", b"x")
        if not led:
            await trio.kill_leader("RaftNode00")
        bodies = (b"%d" % i for i in range(5000))
        sending = asyncio.create_task(producer.send_many("T", bodies, in_flight=50))
        live = producer._sender.in_flight_sends
        await until(lambda: len(trio.bodies("T")) > 100 if led else len(live) > 40)
        await producer.close()
        stored = len(trio.bodies("T"))
        with pytest.raises(SendManyFailed) as caught:
            await sending
        failed = [r for r in caught.value.results if not isinstance(r, SendResult)]
        assert {type(r) for r in failed} == {ClientClosed}
        assert len(trio.bodies("T")) == stored
        assert not producer._sender.in_flight_sends


class TestSync:
    def test_exit_gives_back_the_message_of_another_thread(self, remote):
        for body in (b"a", b"b"):
            remote.put(body)
        begun, go_on = threading.Event(), threading.Event()

        def work(c: sync.Consumer) -> None:
            for _ in c:
                begun.set()
                go_on.wait(10)
                return

        with sync.Consumer("cg", "T", remote.nameserver, start="earliest", drain_timeout=0) as c:
            working = threading.Thread(target=work, args=(c,))
            working.start()
            begun.wait(10)
            mine = iter(c)
            message = next(mine)
            assert message.body == b"b"
            message.ack()
        assert remote.committed() == 2  # the broker has stored the other one again
        go_on.set()
        working.join(10)
        with sync.Consumer("cg", "T", remote.nameserver, start="earliest") as c:
            mine = iter(c)
            assert next(mine).body == b"a"

    def test_close_ends_a_call_in_another_thread(self, remote):
        remote.cluster.broker.silent.add(RequestCode.GET_MAX_OFFSET)
        raised: list[Exception] = []
        c = sync.PullConsumer("cg", "T", remote.nameserver).start()

        def ask() -> None:
            try:
                c.max_offset(QUEUE)
            except ClientClosed as e:
                raised.append(e)

        asking = threading.Thread(target=ask, daemon=True)
        asking.start()
        remote.do(lambda: until(lambda: remote.cluster.broker.count(RequestCode.GET_MAX_OFFSET)))
        c.close()
        asking.join(10)
        assert len(raised) == 1
