"""`BatchHandler` with each kind of consumer; tests/chaos/workers has signals and crashes."""

import asyncio
import random
import sys
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import product

import pytest

from ledgermq import BatchHandler, Consumer, Hooks, Reader, Reject, Retry, SimpleConsumer, sync
from ledgermq.client.sync.handler_threads import HandlerThreads
from ledgermq.errors import BrokerRefused, ClientError, InvalidArgument
from tests.support import until

from .test_ordered_workers import opened

KINDS = SimpleConsumer, Consumer, sync.SimpleConsumer, sync.Consumer
each_kind = pytest.mark.parametrize(
    ("kind", "ordered"),
    [
        pytest.param(*case, marks=[pytest.mark.thorough] if number else [])
        for number, case in enumerate(product(KINDS, [True, False]))
    ],
)


@asynccontextmanager
async def running(consumer, function, **limits) -> AsyncIterator[None]:
    def call(method, *args):
        return method(*args) if type(consumer) in KINDS[:2] else asyncio.to_thread(method, *args)

    await call(consumer.start)
    run = asyncio.create_task(call(consumer.run, BatchHandler(function, **limits)))
    try:
        yield
    finally:
        await call(consumer.close)
        await run


def bodies(messages) -> list[str]:
    return [message.body.decode() for message in messages]


@each_kind
async def test_only_the_bad_message_uses_up_retries(tmp_path, kind, ordered) -> None:
    def insert(messages) -> None:
        sizes.append(len(messages))
        if "a3" in bodies(messages):
            raise ValueError
        while messages:  # the list belongs to the handler
            shop.see(messages.pop(0))

    sizes: list[int] = []
    async with opened(tmp_path) as shop:
        await shop.send("a1 b1 a2 a3 b2 a4 a5 b3 a6 a7")
        consumer = shop.consumer(kind, ordered=ordered, max_retries=1, retry_delay=0)
        async with running(consumer, insert, max_size=6):
            assert await shop.dead_letters() == [(b"a3", 2, "ValueError")]
            await until(lambda: consumer.stats.acknowledged == 9)
        if not ordered:
            shop.seen.sort()
        await shop.saw("a1#0 a2#0 a4#0 a5#0 a6#0 a7#0 b1#0 b2#0 b3#0")
    assert max(sizes) == 6


@pytest.mark.thorough
@each_kind
async def test_a_batch_waits_until_it_is_full_or_the_consumer_closes(tmp_path, kind, ordered):
    batches: list[list] = []
    async with opened(tmp_path) as shop:
        consumer = shop.consumer(kind, ordered=ordered)
        async with running(consumer, batches.append, max_size=3, max_wait=600):
            await shop.send("a b c d")
            await until(lambda: batches)
        start_s = time.monotonic()
        async with running(shop.consumer(kind, ordered=ordered), batches.append, max_wait=0.5):
            await until(lambda: len(batches) == 2)
            assert 0.5 <= time.monotonic() - start_s < 20
    assert list(map(bodies, batches)) == [["a", "b", "c"], ["d"]]
    assert batches[1][0].reconsume_times == 0


@pytest.mark.thorough
@pytest.mark.parametrize("kind", [Consumer, SimpleConsumer])
async def test_a_key_with_a_backlog_does_not_wait(tmp_path, kind) -> None:
    async with opened(tmp_path) as shop:
        await asyncio.gather(*(shop.send("a") for _ in range(600)))
        async with running(consumer := shop.consumer(kind), len, max_size=600, max_wait=600):
            await until(lambda: consumer.stats.acknowledged == 600)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", KINDS)
async def test_a_timeout_counts_only_for_the_message_that_hangs(tmp_path, kind) -> None:
    def insert(messages):
        if "b" in bodies(messages):
            return asyncio.sleep(600) if kind in KINDS[:2] else may_end.wait(60)
        return [*map(shop.see, messages)]

    may_end = threading.Event()
    async with opened(tmp_path) as shop:
        await shop.send("a b c d")
        consumer = shop.consumer(kind, ordered=False, max_retries=0, handler_timeout=0.5)
        async with running(consumer, insert):
            assert [letter[:2] for letter in await shop.dead_letters()] == [(b"b", 1)]
            await shop.saw("a#0 c#0 d#0")
            may_end.set()


@pytest.mark.thorough
@each_kind
async def test_an_outage_costs_few_calls_and_no_dead_letter(tmp_path, kind, ordered) -> None:
    def insert(messages) -> None:
        calls_s.append(time.monotonic())
        if calls_s[-1] < calls_s[0] + 1:
            raise ConnectionError
        done.extend(bodies(messages))

    calls_s, done, sent = [], [], [f"{chr(97 + n % 26)}{n:03}" for n in range(260)]
    async with opened(tmp_path) as shop:
        await shop.send(" ".join(sent))
        async with running(shop.consumer(kind, ordered=ordered, max_retries=1), insert):
            await until(lambda: len(done) >= len(sent))
    assert sorted(done, key=lambda body: body[0] if ordered else body) == sorted(sent)
    assert sum(at_s < calls_s[0] + 1 for at_s in calls_s) < 40


@pytest.mark.thorough
async def test_threads_that_are_ready_before_their_run_back_off_too(tmp_path, monkeypatch) -> None:
    def enter_slowly(threads) -> None:
        enter(threads)
        time.sleep(0.5)

    enter = HandlerThreads.__enter__
    monkeypatch.setattr(HandlerThreads, "__enter__", enter_slowly)
    await test_an_outage_costs_few_calls_and_no_dead_letter(tmp_path, sync.Consumer, True)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", KINDS)
async def test_a_batch_waits_after_retry_and_delays_neither_others_nor_a_stop(tmp_path, kind):
    def upload(messages):
        calls.append(bodies(messages))
        return Retry(delay=600) if "a" in calls[-1] else None

    calls = []
    async with opened(tmp_path) as shop:
        await shop.send("a b")
        async with running(shop.consumer(kind, concurrency=1), upload, max_size=2):
            await until(lambda: calls)
            await shop.send("c")
            await until(lambda: ["c"] in calls)
        assert calls == [["a", "b"], ["c"]]
        async with running(shop.consumer(kind), lambda messages: [*map(shop.see, messages)]):
            await shop.saw("a#0 b#0")


@pytest.mark.thorough
@pytest.mark.parametrize("kind", KINDS[2:])
async def test_a_batch_leaves_a_worker_whose_only_thread_hangs(tmp_path, kind, monkeypatch):
    """An unordered batch has timed out, and no thread becomes free within 5 s.

    It goes back to the broker, and uses up no retry.
    """
    monkeypatch.setattr("ledgermq.client.consumer.pop.admission.PART_STALL_S", 0.2)
    monkeypatch.setattr("ledgermq.client.consumer.handlers.batches._HUNG_S", 0.2)
    may_end = threading.Event()
    async with opened(tmp_path) as shop, Reader(shop.where) as reader:
        await shop.send("a b c")
        hung = shop.consumer(kind, ordered=False, concurrency=1, handler_timeout=0.2, max_retries=0)

        async def stored_again() -> bool:
            with suppress(ClientError):
                queues = await reader.queues("%RETRY%G" if kind is sync.Consumer else "%RETRY%G_T")
                return await reader.max_offset(queues[0]) >= 3

        async with running(hung, lambda all_: may_end.wait(60) and [*map(shop.see, all_)]):
            await until(stored_again)
            may_end.set()
            await shop.saw("a#0 a#0 b#0 b#0 c#0 c#0")


@pytest.mark.thorough
async def test_a_batch_that_exceeds_the_cache_does_not_wait(tmp_path) -> None:
    async with opened(tmp_path) as shop:
        await shop.producer.send_batch("T", ["x"] * 300)
        consumer = shop.consumer(Consumer, ordered=False, max_cached_messages=50)
        async with running(consumer, len, max_size=1000, max_wait=600):
            await until(lambda: consumer.stats.acknowledged >= 250)


@pytest.mark.thorough
async def test_a_list_of_coroutines_acknowledges_nothing(tmp_path) -> None:
    async with opened(tmp_path) as shop:
        await shop.send("a")
        async with running(shop.consumer(max_retries=0), lambda _: [asyncio.sleep(0)]):
            assert "list of coroutines" in (await shop.dead_letters())[0][2]


EXITING_WORKER = """
import asyncio, sys
from ledgermq import BatchHandler, SimpleConsumer, sync

def insert(messages):
    if any(message.body == b"a2" for message in messages):
        sys.exit(3)
    print(*(message.body.decode() for message in messages), flush=True)

_, where, style, ordered = sys.argv
options = dict(start="earliest", ordered=ordered == "True", lease=1, max_retries=0, concurrency=1)
if style == "blocking":
    sync.SimpleConsumer("G", "T", where, **options).serve(BatchHandler(insert))
else:
    asyncio.run(SimpleConsumer("G", "T", where, **options).serve(BatchHandler(insert)))
"""


@pytest.mark.thorough
@pytest.mark.parametrize("style", ["asyncio", "blocking"])
@pytest.mark.parametrize("ordered", [True, False])
async def test_only_the_message_that_exits_becomes_a_dead_letter(tmp_path, style, ordered) -> None:
    """`sys.exit` in a batch of several messages counts as a crash.

    A `SimpleConsumer` lets their leases expire, and a `Consumer` gets them again without limit.
    """

    async def supervise() -> None:
        command = sys.executable, "-c", EXITING_WORKER, shop.where, style, str(ordered)
        while True:
            worker = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
            try:
                async for line in worker.stdout:
                    shop.seen += line.decode().split()
                assert await worker.wait() == 3
            finally:
                if worker.returncode is None:
                    worker.kill()
                    await worker.communicate()

    async with opened(tmp_path) as shop, asyncio.TaskGroup() as tasks:
        await shop.send("a1 a2 a3 b1")
        supervisor = tasks.create_task(supervise())
        await until(lambda: len(set(shop.seen)) == 3, 60)
        assert [letter[0] for letter in await shop.dead_letters()] == [b"a2"]
        supervisor.cancel()
    assert not ordered or shop.seen.index("a1") < shop.seen.index("a3")


@pytest.mark.thorough
async def test_hooks_and_returned_lists_acknowledge_no_failed_batch(tmp_path) -> None:

    class Forgiving(Hooks):
        @contextmanager
        def handling(self, group, message):
            with suppress(ValueError):
                yield

    def insert(messages):
        if "a" in bodies(messages):
            raise ValueError
        return [None, Reject()] if "c" in bodies(messages) else [*map(shop.see, messages)]

    async with opened(tmp_path) as shop:
        await shop.send("a b c d")
        async with running(shop.consumer(hooks=[Forgiving()]), insert):
            await shop.saw("b#0 d#0")
            assert [letter[0] for letter in await shop.dead_letters()] == [b"c"]


@pytest.mark.thorough
async def test_no_message_overtakes_one_whose_ack_has_failed(tmp_path, monkeypatch) -> None:
    async def refuse(*_args, **_options) -> None:
        monkeypatch.undo()
        raise BrokerRefused("leader", 2, "busy")

    def insert(messages) -> None:
        (message,) = messages
        shop.see(message)

    async with opened(tmp_path) as shop:
        await shop.send("a1 a2")
        consumer = shop.consumer(lease=1)
        monkeypatch.setattr(consumer._pops, "acknowledge_all", refuse)
        async with running(consumer, insert):
            await shop.saw("a1#0 a1#0 a2#0")


@pytest.mark.thorough
@pytest.mark.parametrize("kind", [Consumer, SimpleConsumer])
async def test_keys_keep_their_order_through_random_failures(tmp_path, kind) -> None:
    async def insert(messages) -> None:
        keys = {message.key for message in messages}
        overlaps.extend(keys & busy)
        busy.update(keys)
        await asyncio.sleep(rng.random() / 200)
        busy.difference_update(keys)
        if rng.random() < 0.4:
            raise ValueError
        done.extend(bodies(messages))

    rng, busy, overlaps, done = random.Random(1), set[str](), list[str](), list[str]()
    sent = [f"{rng.choice('aaaabbcde')}{number:03}" for number in range(400)]
    async with opened(tmp_path) as shop:
        await shop.send(" ".join(sent[:300]))
        one, two = (shop.consumer(kind, retry_delay=0, max_retries=99, concurrency=2) for _ in "12")
        async with running(one, insert, max_size=9), running(two, insert, max_wait=0.01):
            await shop.send(" ".join(sent[300:]))
            await until(lambda: len(set(done)) == len(sent))
    if kind is Consumer:  # a queue moves with its committed offset
        done[:] = dict.fromkeys(done)
    assert (sorted(done, key=lambda body: body[0]), overlaps) == (sorted(sent), [])


@pytest.mark.parametrize(
    "wrong", [{"max_size": 0}, {"max_size": 2.5}, {"max_wait": -1}, {"max_wait": float("inf")}]
)
def test_invalid_limits_are_refused(wrong) -> None:
    with pytest.raises((InvalidArgument, TypeError), match=next(iter(wrong))):
        BatchHandler(print, **wrong)


def test_a_thread_refuses_a_coroutine_function() -> None:
    with pytest.raises(TypeError, match="coroutine function"):
        sync.Consumer("G", "T").run(BatchHandler(asyncio.sleep))
