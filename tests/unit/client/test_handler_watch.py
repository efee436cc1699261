"""Handlers that hang: their messages come again, and their queues go on."""

import asyncio
import logging
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from ledgermq import Consumer, InvalidArgument, MessageExt, MessageQueue, Retry, sync
from ledgermq.client.consumer.handlers import handler_watch
from ledgermq.client.consumer.pull import assignment
from ledgermq.remoting.codes import RequestCode
from tests.support import until

from .builders import message
from .test_process_queue import window


def consumer(cluster: Any, **more: Any) -> Consumer:
    options = {"start": "earliest", "retry_delay": 0, "handler_timeout": 0.3} | more
    return Consumer("cg", "T", cluster.nameserver, **options)


def committed(cluster: Any) -> int | None:
    offset: int | None = cluster.group.offsets.get(("cg", "T", 0))
    return offset


@pytest.mark.parametrize("ordered", [False, True])
async def test_a_hung_handler_is_cancelled(cluster: Any, ordered: bool) -> None:
    seen: list[bytes] = []

    async def handle(m: MessageExt) -> None:
        seen.append(m.body)
        if m.body == b"0" and seen.count(b"0") == 1:
            await asyncio.Event().wait()

    for number in range(5):
        cluster.put("T", 0, b"%d" % number)
    async with consumer(cluster, ordered=ordered, concurrency=1) as c:
        running = asyncio.create_task(c.run(handle))
        await until(lambda: c.stats.acknowledged == 5, what="all messages")
        assert not running.done()
        running.cancel()
        await asyncio.wait([running])
        assert running.cancelled()
    assert sorted(seen) == [b"0", b"0", b"1", b"2", b"3", b"4"]
    assert committed(cluster) == 5


async def test_a_hung_loop_keeps_its_copy_and_another_one_gets_the_message(cluster: Any) -> None:
    cluster.put("T", 0, b"x")
    async with consumer(cluster) as c:
        hung, other = aiter(c), aiter(c)
        assert (await anext(hung)).body == b"x"
        again = await anext(other)
        assert (again.body, again.reconsume_times) == (b"x", 1)


@pytest.mark.parametrize("concurrency", [2, 1])
def test_a_hung_thread_does_not_hold_the_message(remote: Any, concurrency: int) -> None:
    """But it counts for `concurrency`: messages without a thread would fail one after the other."""
    remote.put(b"x")
    free, seen = threading.Event(), []

    def handle(m: MessageExt) -> None:
        seen.append((m.body, m.reconsume_times))
        if len(seen) == 1:
            remote.put(b"y")
            free.wait(20)

    def wait_for(condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 10
        while not condition() and time.monotonic() < deadline:
            time.sleep(0.01)

    with sync.Consumer(
        *("cg", "T", remote.nameserver),
        start="earliest",
        concurrency=concurrency,
        handler_timeout=0.5,
        retry_delay=0,
    ) as c:
        running = threading.Thread(target=c.run, args=(handle,))
        running.start()
        if concurrency == 1:
            wait_for(lambda: c.stats.retried > 0)
            assert (c.stats.delivered, c.stats.in_progress) == (1, 0)
            free.set()
        wait_for(lambda: len(seen) == 3)
        free.set()
        c.close()
        running.join()
    assert sorted(seen) == [(b"x", 0), (b"x", 1), (b"y", 0)]


async def test_a_warning_names_the_message(
    cluster: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(handler_watch, "SLOW_S", 0.1)
    monkeypatch.setattr(handler_watch, "_TICK_S", 0.05)
    cluster.put("T", 0, b"x", UNIQ_KEY="ID7")
    async with consumer(cluster, handler_timeout=None) as c:
        loop = aiter(c)
        message = await anext(loop)
        await until(lambda: "message ID7 of MessageQueue" in caplog.text, what="the warning")
        await message.ack()
    slow = [r for r in caplog.records if r.levelno == logging.WARNING and "ID7" in r.message]
    assert len(slow) == 1


async def test_pulling_pauses_behind_an_unfinished_message(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a kill not more than that is repeated; one that waits for its retry pauses nothing.

    The broker keeps it for the rest of its delay.
    """
    monkeypatch.setattr(assignment, "_MAX_DONE_AHEAD", 10)
    for number in range(300):
        cluster.put("T", 0, b"%d" % number)
    hang, seen = asyncio.Event(), []

    async def handle(m: MessageExt) -> None:
        seen.append(m.body)
        if m.body == b"0":
            await hang.wait()
        if m.body == b"1" and seen.count(b"1") == 1:
            raise Retry(30)

    async with consumer(cluster, max_cached_messages=10, handler_timeout=60) as c:
        running = asyncio.create_task(c.run(handle))
        await until(lambda: len(seen) > 10, what="the first messages")
        (queue,) = (
            a.process_queue
            for q, a in c._member.assignments.items()
            if q == MessageQueue("T", "RaftNode00", 0)
        )
        await until(lambda: queue.done_ahead >= 10 and not c._member.ready.messages, what="a pause")
        pulls = cluster.broker.count(RequestCode.PULL_MESSAGE)
        assert len(seen) < 100
        hang.set()
        await until(lambda: len(set(seen)) == 300, what="all messages")
        assert cluster.broker.count(RequestCode.PULL_MESSAGE) > pulls
        (back,) = cluster.broker.requests(RequestCode.CONSUMER_SEND_MSG_BACK)
        assert int(back.ext["delayLevel"]) > 1
        running.cancel()
        await asyncio.wait([running])


@pytest.mark.parametrize("later", [5, 100])
async def test_without_a_timeout_only_a_message_that_holds_up_its_queue_comes_again(
    cluster: Any, monkeypatch: pytest.MonkeyPatch, later: int
) -> None:
    monkeypatch.setattr(assignment, "_MAX_DONE_AHEAD", 10)
    monkeypatch.setattr(handler_watch, "HOLD_UP_S", 0.1)
    monkeypatch.setattr(handler_watch, "_TICK_S", 0.05)
    seen: list[bytes] = []

    async def handle(m: MessageExt) -> None:
        seen.append(m.body)
        if m.body == b"0" and seen.count(b"0") == 1:
            await asyncio.sleep(1 if later == 5 else 3600)

    for number in range(later + 1):
        cluster.put("T", 0, b"%d" % number)
    async with consumer(cluster, max_cached_messages=10, handler_timeout=None) as c:
        running = asyncio.create_task(c.run(handle))
        await until(lambda: c.stats.acknowledged == later + 1, what="all messages")
        running.cancel()
        await asyncio.wait([running])
    assert seen.count(b"0") == (1 if later == 5 else 2)


async def test_a_long_handler_gets_the_time_from_when_its_queue_waits(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(assignment, "_MAX_DONE_AHEAD", 10)
    monkeypatch.setattr(handler_watch, "_TICK_S", 0.01)
    now_s, looks, seen = 0.0, 0, []

    def clock() -> float:
        nonlocal looks
        looks += 1
        return now_s

    async def watched() -> None:
        before = looks
        await until(lambda: looks >= before + 3, what="a look at the handlers")

    async def handle(m: MessageExt) -> None:
        seen.append(m.body)
        if m.body == b"0" and seen.count(b"0") == 1:
            await asyncio.Event().wait()

    monkeypatch.setattr(handler_watch, "monotonic", clock)
    cluster.put("T", 0, b"0")
    async with consumer(cluster, max_cached_messages=10, handler_timeout=None) as c:
        running = asyncio.create_task(c.run(handle))
        await until(lambda: seen, what="the long message")
        await watched()
        now_s += 2 * handler_watch.HOLD_UP_S
        await watched()
        for number in range(1, 21):
            cluster.put("T", 0, b"%d" % number)
        await until(lambda: c.stats.acknowledged >= 10, what="a pause")
        await watched()
        assert b"0" in {received.message.body for received, _ in c._member.in_progress.values()}
        now_s += handler_watch.HOLD_UP_S
        await until(lambda: seen.count(b"0") == 2, what="the long message again")
        running.cancel()
        await asyncio.wait([running])


def test_done_ahead_counts_messages_not_offsets() -> None:
    held = window(0, 500, 900, following=1000)
    assert held.done_ahead == 0
    held.acknowledge(500)
    held.acknowledge(900)
    assert held.done_ahead == 2
    held.add([message(1000)], 1001)
    held.acknowledge(0)
    assert held.done_ahead == 0


@pytest.mark.parametrize("timeout", [0, -1])
def test_a_timeout_that_no_handler_can_keep_is_refused(timeout: float) -> None:
    with pytest.raises(InvalidArgument, match="handler_timeout"):
        Consumer("cg", "T", handler_timeout=timeout)


async def test_a_delay_that_ends_during_a_stop_sends_the_message_back_once(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for body in b"fails", b"succeeds":
        cluster.put("T", 0, body)

    async def handle(m: MessageExt) -> None:
        if m.body == b"fails":
            raise Retry(20)

    async def drain_until_the_delay_ends(_timeout_s: float) -> None:
        c._settlement._send_back_waiting(*c._settlement.delayed())

    async def slow_send_back(*arguments: Any, **options: Any) -> None:
        await send_back(*arguments, **options)
        await asyncio.sleep(0.1)

    async with consumer(cluster, handler_timeout=60) as c:
        running = asyncio.create_task(c.run(handle))
        await until(lambda: c.stats.acknowledged and c._settlement.delayed())
        send_back = c._member.calls.send_back
        monkeypatch.setattr(c._member.calls, "send_back", slow_send_back)
        monkeypatch.setattr(c._work, "drain", drain_until_the_delay_ends)
    await running
    assert cluster.broker.count(RequestCode.CONSUMER_SEND_MSG_BACK) == 1
    assert committed(cluster) == 2
