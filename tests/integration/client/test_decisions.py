"""`Pause`, decisions that name messages, early acks, and `testing.drain`, with real brokers."""

import asyncio
import random
import time
from contextlib import contextmanager
from itertools import pairwise

import pytest

from ledgermq import BatchHandler, Hooks, Pause, Reject, Retry, testing
from tests.support import until

from .test_batch_handlers import KINDS, bodies, each_kind
from .test_ordered_workers import opened, running

thorough = pytest.mark.thorough
each_style = pytest.mark.parametrize("is_batch", [False, pytest.param(True, marks=thorough)])
each_order = pytest.mark.parametrize("ordered", [True, False])


def drain(consumer, handler, **options):
    if type(consumer) in KINDS[:2]:
        return testing.drain(consumer, handler, **options)
    return asyncio.to_thread(testing.drain, consumer, handler, **options)


def handler_of(function, is_batch):
    return BatchHandler(function, max_size=4) if is_batch else lambda message: function([message])


def named(messages, text):
    return [message for message in messages if message.body.decode() in text.split()]


@each_kind
@each_style
async def test_a_pause_allows_one_call_and_uses_no_retry(tmp_path, kind, ordered, is_batch):
    def insert(messages):
        if len(calls_s) < 7:
            calls_s.append(time.monotonic())
            return Pause(0.1)
        return [*map(shop.see, messages)]

    calls_s, sent = [], [f"{key}{n}" for n in range(5) for key in "abcd"]
    async with opened(tmp_path) as shop:
        await shop.send(" ".join(sent))
        consumer = shop.consumer(kind, ordered=ordered, max_retries=0, concurrency=3)
        stats = await drain(consumer, handler_of(insert, is_batch))
    assert min(b - a for a, b in pairwise(calls_s[2:])) >= 0.09
    assert (stats.acknowledged, stats.retried, stats.dead_lettered) == (20, 0, 0)
    shop.seen.sort(key=lambda seen: seen[0] if ordered else seen)
    assert shop.seen == [f"{body}#0" for body in sorted(sent)]


@thorough
@each_kind
@each_style
async def test_a_message_that_always_pauses_lets_others_pass(tmp_path, kind, ordered, is_batch):
    def insert(messages):
        if named(messages, "a b c") and len(shop.seen) < 3:
            raise Pause(0)
        return [*map(shop.see, messages)]

    async with opened(tmp_path) as shop:
        await shop.send("a b c d e f")
        await drain(
            shop.consumer(kind, ordered=ordered, concurrency=1), handler_of(insert, is_batch)
        )
        assert sorted(shop.seen[:3]) == ["d#0", "e#0", "f#0"]


@thorough
@each_order
@each_style
async def test_a_healthy_worker_takes_over_from_a_paused_one(tmp_path, ordered, is_batch):
    async with opened(tmp_path) as shop:
        await shop.send("a1 a2 a3 b1 b2 c1 d1")
        paused = shop.consumer(ordered=ordered, lease=600)
        async with running(paused, handler_of(lambda _: Pause(600), is_batch)):
            await until(lambda: paused.stats.delivered)
            await drain(shop.consumer(ordered=ordered), shop.see)
        if not ordered:
            shop.seen.sort()
        await shop.saw("a1#0 a2#0 a3#0 b1#0 b2#0 c1#0 d1#0")


@thorough
@each_kind
@each_style
async def test_a_shutdown_interrupts_a_pause(tmp_path, kind, ordered, is_batch):
    async with opened(tmp_path) as shop:
        await shop.send("a b")
        consumer = shop.consumer(kind, ordered=ordered, drain_timeout=600)
        with pytest.raises(testing.TrialError, match="G has 2 unfinished"):
            await drain(consumer, handler_of(lambda _: Pause(600), is_batch), timeout=0.5)
        await drain(shop.consumer(kind, ordered=ordered), shop.see)
        await shop.saw("a#0 b#0")


@thorough
@pytest.mark.parametrize("kind", KINDS[:2])
async def test_a_probe_that_hangs_does_not_stop_the_worker(tmp_path, kind, monkeypatch):
    async def handle(message):
        shop.see(message)
        if len(shop.seen) == 1:
            raise Pause(0)
        if len(shop.seen) == 2:
            await until(lambda: len(shop.seen) == 4)

    monkeypatch.setattr("ledgermq.client.consumer.handlers.pauses.PROBE_S", 0.2)
    async with opened(tmp_path) as shop:
        await shop.send("a b c")
        stats = await drain(shop.consumer(kind), handle)
    assert (stats.acknowledged, stats.retried) == (3, 0)


@each_kind
async def test_only_named_messages_fail(tmp_path, kind, ordered):
    def insert(messages):
        is_first = not shop.seen
        [*map(shop.see, messages)]
        retry = Retry(0.2, messages=named(messages, "a2"))
        return [retry, Reject("bad", messages=named(messages, "b2"))] if is_first else None

    async with opened(tmp_path) as shop:
        await shop.send("a1 b1 a2 b2 a3 b3 c1")
        await drain(shop.consumer(kind, ordered=ordered), BatchHandler(insert))
        del shop.seen[:7]
        await shop.saw("a2#1 a3#0 b3#0" if ordered else "a2#1")
        assert await shop.dead_letters() == [(b"b2", 1, "Reject: bad")]


@thorough
@pytest.mark.parametrize(
    "decide",
    [
        lambda _: Retry(0, messages=[]),
        lambda _: Reject(messages=[]),
        lambda batch: Reject(messages=[batch[0], object()]),
        lambda batch: Reject(messages=batch[0].msg_id),
        lambda batch: [Reject(messages=batch[:1]), Retry(0)],
        lambda batch: [Reject(messages=batch[:1]), Pause(0)],
        lambda batch: [Retry(0, messages=batch[:1]), OSError()],
    ],
)
async def test_doubtful_names_acknowledge_nothing(tmp_path, decide):
    def insert(messages):
        calls.append(bodies(messages))
        return decide(messages) if len(calls) == 1 else [*map(shop.see, messages)]

    calls = []
    async with opened(tmp_path) as shop:
        await shop.send("a b c")
        await drain(shop.consumer(), BatchHandler(insert))
        await shop.saw("a#0 b#0 c#0")


@thorough
async def test_a_hook_that_names_its_message_acknowledges_no_other(tmp_path):
    class Validation(Hooks):
        @contextmanager
        def handling(self, group, message):
            if message.body == b"b":
                raise Reject(messages=[message])
            yield

    async with opened(tmp_path) as shop:
        await shop.send("a b c")
        handler = BatchHandler(lambda messages: [*map(shop.see, messages)])
        assert (await drain(shop.consumer(hooks=[Validation()]), handler)).dead_lettered == 1
        await shop.saw("a#0 c#0")


@thorough
@pytest.mark.parametrize("by_consumer", [False, True])
async def test_an_early_ack_frees_its_key_within_a_run(tmp_path, by_consumer):
    async def handle(message):
        shop.see(message)
        await (consumer.ack(message) if by_consumer else message.ack())
        if int(message.body) % 17 == 15:
            await until(lambda: len(shop.seen) == 100)

    async with opened(tmp_path) as shop:
        await shop.producer.send_batch("T", map(str, range(100)), key="a")
        await drain(consumer := shop.consumer(), handle, timeout=10)
    assert shop.seen == [f"{n}#0" for n in range(100)]


@thorough
@pytest.mark.parametrize("kind", KINDS)
async def test_drain_raises_the_error_of_run(tmp_path, kind):
    async with opened(tmp_path) as shop:
        with pytest.raises(TypeError, match="a handler of type"):
            await drain(shop.consumer(kind), None)


@thorough
@each_kind
async def test_random_decisions_lose_repeat_and_reorder_nothing(tmp_path, kind, ordered):
    def insert(messages):
        if (draw := rng.random()) < 0.3:
            raise Pause(0) if draw < 0.1 else OSError()
        failed = []
        for message in messages:
            if ordered and any(message.key == other.key for other in failed):
                continue
            (failed if rng.random() < 0.15 else done).append(message)
        return Retry(0, messages=failed) if failed else None

    rng, done = random.Random(1), []
    sent = [f"{rng.choice('aaaabbcde')}{number:03}" for number in range(400)]
    async with opened(tmp_path) as shop:
        await shop.send(" ".join(sent))
        options = {"ordered": ordered, "retry_delay": 0, "concurrency": 3}
        workers = [shop.consumer(kind, **options) for _ in range(1 + (kind in KINDS[::2]))]
        await asyncio.gather(*(drain(one, BatchHandler(insert, max_size=9)) for one in workers))
    assert sorted(bodies(done), key=lambda body: body[0] if ordered else body) == sorted(sent)


@each_kind
async def test_drain_names_the_last_exception(tmp_path, kind, ordered):
    def handle(message):
        raise KeyError(message.body.decode())

    async with opened(tmp_path) as shop:
        await shop.send("tea")
        with pytest.raises(testing.TrialError, match="last exception was KeyError: 'tea'") as error:
            await drain(shop.consumer(kind, ordered=ordered), handle, timeout=1.5)
    assert isinstance(error.value.__cause__, KeyError)
