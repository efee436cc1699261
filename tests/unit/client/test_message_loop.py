"""The threads of a blocking consumer share its messages, and only finished ones are committed."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from itertools import count, islice

import pytest

from ledgermq import Hooks, sync
from ledgermq.remoting.codes import RequestCode
from tests.support import wait_until


def consumer(remote, **options):
    return sync.Consumer("cg", "T", remote.nameserver, start="earliest", **options)


def fill(remote, number):
    remote.put(*(b"%d" % n for n in range(number)))


@pytest.fixture
def switching():
    """Makes the interpreter switch threads as often as it can."""
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(interval_s)


def test_close_commits_neither_the_unfinished_message_nor_prefetched_ones(remote):
    fill(remote, 500)
    with consumer(remote) as c:
        for message in c:
            if message.queue_offset == 100:
                stats = c.stats
                assert (stats.delivered, stats.acknowledged, stats.in_progress) == (101, 100, 1)
                c.close()
                break
    assert remote.committed() == 100


def test_interrupt_caught_behind_a_kept_iterator_does_not_acknowledge(remote):
    fill(remote, 5)
    with consumer(remote) as c, suppress(KeyboardInterrupt):
        offsets = (message.queue_offset for message in c)
        for offset in offsets:
            if offset == 2:
                raise KeyboardInterrupt
    assert remote.committed() == 2


def test_end_of_islice_acknowledges(remote):
    fill(remote, 5)
    with consumer(remote) as c:
        for _ in islice(c, 3):
            pass
    assert remote.committed() == 3
    assert remote.cluster.broker.count(RequestCode.CONSUMER_SEND_MSG_BACK) == 0


def test_pulls_commit_only_finished_messages(remote):
    """What a killed process leaves behind."""
    fill(remote, 50)
    with consumer(remote) as c:
        messages = iter(c)
        assert [m.queue_offset for m in islice(messages, 20)] == list(range(20))
        wait_until(lambda: remote.committed() == 19)
        pulls = remote.cluster.broker.requests(RequestCode.PULL_MESSAGE)
        assert max(int(p.ext["commitOffset"]) for p in pulls) == 19


def test_no_message_waits_for_a_slow_thread(remote):
    fill(remote, 300)
    seen, go_on = [], threading.Event()

    def loop():
        for message in c:
            if message.queue_offset == 100:
                go_on.wait(30)
            seen.append(message.queue_offset)

    with ThreadPoolExecutor(2) as threads, consumer(remote) as c:
        for _ in range(2):
            threads.submit(loop)
        wait_until(lambda: len(seen) == 299)
        go_on.set()
    assert sorted(seen) == list(range(300))
    assert remote.committed() == 300


@pytest.mark.usefixtures("switching")
@pytest.mark.parametrize("options", [{}, {"max_cached_messages": 1}])
def test_threads_get_each_message_once(remote, options):
    fill(remote, 1000)
    seen = []
    with ThreadPoolExecutor(1) as threads, consumer(remote, concurrency=4, **options) as c:
        threads.submit(c.run, lambda message: seen.append(message.queue_offset))
        wait_until(lambda: c.stats.acknowledged == 1000)
        assert (c.stats.delivered, c.stats.in_progress) == (1000, 0)
    assert sorted(seen) == list(range(1000))
    assert remote.committed() == 1000


@pytest.mark.usefixtures("switching")
def test_threads_keep_the_order_of_each_key(remote):
    fill(remote, 300)
    seen = []

    def key(message):
        return message.queue_offset % 3

    with ThreadPoolExecutor(1) as threads, consumer(remote, concurrency=4, order_by=key) as c:
        threads.submit(c.run, seen.append)
        wait_until(lambda: len(seen) == 300)
    for n in range(3):
        assert [m.queue_offset for m in seen if key(m) == n] == list(range(n, 300, 3))


@pytest.mark.usefixtures("switching")
@pytest.mark.parametrize("ordered", [False, True])
def test_a_rebalance_neither_loses_nor_repeats_a_message(remote, ordered):
    remote.cluster.topics["T"] = 2

    async def fill_both():
        for n in range(400):
            remote.cluster.put("T", n % 2, b"%d" % n)

    remote.do(fill_both)
    seen, joined = [], threading.Event()

    def loop(c):
        for message in c:
            joined.wait(0.01)
            seen.append(int(message.body))

    with ThreadPoolExecutor(3) as threads, consumer(remote, ordered=ordered) as one:
        threads.submit(loop, one)
        threads.submit(loop, one)
        wait_until(lambda: seen)
        with consumer(remote, ordered=ordered) as two:
            threads.submit(loop, two)
            wait_until(lambda: two.stats.delivered or len(seen) == 400)
            joined.set()
            wait_until(lambda: len(seen) >= 400)
    assert sorted(seen) == list(range(400))


def test_ctrl_c_anywhere_in_next_neither_loses_nor_acknowledges_a_message(remote):
    """Signal handlers run at calls: interrupt `next` at its first call, then its second, …."""
    fill(remote, 200)
    seen = []

    def interrupt_at(number):
        calls = count()

        def profile(frame, event, _):
            is_inside = frame.f_globals["__name__"].startswith("ledgermq.client.")
            if is_inside and event in {"call", "c_return"} and next(calls) == number:
                raise KeyboardInterrupt

        return profile

    with consumer(remote) as c:
        messages = iter(c)
        seen.append(next(messages).queue_offset)
        interrupts = 0
        for number in range(30):
            sys.setprofile(interrupt_at(number))
            try:
                seen.append(next(messages).queue_offset)
            except KeyboardInterrupt:
                interrupts += 1
            finally:
                sys.setprofile(None)
            seen.append(next(messages).queue_offset)
        assert interrupts > 3
        seen += [m.queue_offset for m in islice(messages, 200 - len(seen))]
    assert sorted(seen) == list(range(200))
    assert remote.committed() == 200


def test_hooks_run_in_the_thread_of_the_handler_and_may_catch_its_error(remote):
    fill(remote, 1)
    idents = []

    class Forgiving(Hooks):
        @contextmanager
        def handling(self, group, message):
            idents.append(threading.get_ident())
            with suppress(ValueError):
                yield

    def handle(_):
        idents.append(threading.get_ident())
        raise ValueError

    with ThreadPoolExecutor(1) as threads, consumer(remote, hooks=[Forgiving()]) as c:
        threads.submit(c.run, handle)
        wait_until(lambda: c.stats.acknowledged == 1)
    assert idents == [idents[0]] * 2


def test_hooks_see_the_context_variables_of_the_caller_of_run(remote):
    fill(remote, 1)
    tenant, seen = ContextVar("tenant", default=None), []

    class Labelling(Hooks):
        @contextmanager
        def handling(self, group, message):
            seen.append(tenant.get())
            yield

    c = consumer(remote, hooks=[Labelling()])
    tenant.set("shop")
    c.run(lambda _: c.close())
    assert seen == ["shop"]


def test_a_handler_may_close_the_consumer(remote):
    fill(remote, 10)
    c = consumer(remote, concurrency=1)
    c.run(lambda message: message.queue_offset == 3 and c.close())
    assert remote.committed() == 3
