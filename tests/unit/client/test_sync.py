"""The blocking clients, with a fake cluster in another thread."""

import asyncio
import os
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ledgermq import sync
from ledgermq.client.decisions import Retry
from ledgermq.client.errors import ClientClosed, ForkedClient, NameServerUnreachable, NoLeader
from ledgermq.client.errors import WrongLoop as WrongLoopError
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.codes import RequestCode
from tests.support import free_ports, wait_until

BACK = RequestCode.CONSUMER_SEND_MSG_BACK


def loop_threads() -> list[threading.Thread]:
    return [t for t in threading.enumerate() if t.name.startswith("sync.")]


class TestProducer:
    def test_sends_a_message(self, remote):
        with sync.Producer("pg", remote.nameserver) as p:
            result = p.send("T", b"hi", tag="A")
        assert str(result).startswith("SendResult [sendStatus=SEND_OK, msgId=")
        assert remote.cluster.bodies("T") == [b"hi"]

    def test_sends_many_batches_and_oneway(self, remote):
        with sync.Producer("pg", remote.nameserver) as p:
            assert len(p.send_many("T", [b"a", b"b"])) == 2
            assert len(p.send_batch("T", [b"c", b"d"])) == 2
            p.send_oneway("T", b"e")
            assert p.queues("T") == [MessageQueue("T", "RaftNode00", 0)]
            wait_until(lambda: len(remote.cluster.bodies("T")) == 5)
        assert remote.cluster.bodies("T") == [b"a", b"b", b"c", b"d", b"e"]

    def test_several_threads_share_a_producer(self, remote):
        with sync.Producer("pg", remote.nameserver) as p:

            def work():
                for _ in range(20):
                    p.send("T", b"x")

            threads = [threading.Thread(target=work) for _ in range(5)]
            for t in threads:
                t.start()
            for t in threads:
                t.join(10)
        assert len(remote.cluster.bodies("T")) == 100

    def test_raises_the_same_errors(self, remote):
        with sync.Producer("pg", remote.nameserver) as p:
            remote.do(lambda: remote.cluster.kill_leader("RaftNode00"))
            with pytest.raises(NoLeader):
                p.send("T", b"x", timeout=0.2)

    def test_start_raises_without_a_name_server(self):
        (port,) = free_ports(1)
        with pytest.raises(NameServerUnreachable):
            sync.Producer("pg", f"127.0.0.1:{port}", timeout=0.1).start()
        wait_until(lambda: not loop_threads(), what="the loop's thread has ended")

    def test_start_can_be_repeated_after_a_failure(self, remote):
        (server,) = remote.cluster.name_servers
        p = sync.Producer("pg", remote.nameserver)
        remote.do(server.stop)
        with pytest.raises(NameServerUnreachable):
            p.start()
        remote.do(server.start)
        with p:
            p.send("T", b"x")

    def test_call_before_start_or_after_close_raises(self, remote):
        p = sync.Producer("pg", remote.nameserver)
        with pytest.raises(ClientClosed, match="not started"):
            p.send("T", b"x")
        p.close()
        with p:
            p.send("T", b"x")
        with pytest.raises(ClientClosed, match="is closed"):
            p.send("T", b"x")
        p.close()

    def test_close_ends_the_thread(self, remote):
        with sync.Producer("pg", remote.nameserver):
            assert len(loop_threads()) == 1
        assert loop_threads() == []

    def test_a_call_while_the_thread_ends_raises(self, remote):
        p = sync.Producer("pg", remote.nameserver).start()
        loop = p._thread._loop
        end = loop.shutdown_asyncgens
        outcome: list[object] = []

        def late_call():
            try:
                outcome.append(p.send("T", b"x"))
            except ClientClosed as e:
                outcome.append(e)

        caller = threading.Thread(target=late_call, daemon=True)

        async def end_with_a_call():
            await end()
            caller.start()
            caller.join(0.1)

        loop.shutdown_asyncgens = end_with_a_call
        p.close()
        caller.join(10)
        assert [type(o) for o in outcome] == [ClientClosed]

    def test_two_threads_close_a_client(self, remote):
        p = sync.Producer("pg", remote.nameserver).start()
        leave = p._client.__aexit__
        both, left = asyncio.Event(), []

        async def leave_after_both(*args):
            left.append(args)
            if len(left) == 2:
                both.set()
                await asyncio.Event().wait()
            await both.wait()
            await leave(*args)

        p._client.__aexit__ = leave_after_both
        with ThreadPoolExecutor(2) as threads:
            closing = [threads.submit(p.close) for _ in range(2)]
            assert [c.result(10) for c in closing] == [None, None]

    def test_call_in_a_forked_child_raises(self, remote, monkeypatch):
        with sync.Producer("pg", remote.nameserver) as p:
            real = os.getpid()
            monkeypatch.setattr(os, "getpid", lambda: real + 1)
            with pytest.raises(ForkedClient, match="after the fork"):
                p.send("T", b"x")
            monkeypatch.undo()

    def test_call_from_its_own_loop_raises(self, remote):
        with sync.Producer("pg", remote.nameserver) as p:
            outcome: list[BaseException] = []

            def inside() -> None:
                try:
                    p.send("T", b"x")
                except WrongLoopError as e:
                    outcome.append(e)

            assert p._thread is not None
            p._thread.call_soon(inside)
            wait_until(lambda: outcome)


class TestPullConsumer:
    def test_polls_and_commits(self, remote):
        remote.put(b"x")
        with sync.PullConsumer("cg", "T", remote.nameserver, start="earliest") as c:
            got = []
            wait_until(lambda: got.extend(c.poll(timeout=0.1)) or got)
            c.commit()
        assert [m.body for m in got] == [b"x"]
        # The commit is one-way: it arrives a moment after the close.
        wait_until(lambda: remote.committed() == 1, what="the commit")

    def test_reads_single_queues(self, remote):
        remote.put(b"x")
        with sync.PullConsumer("cg", "T", remote.nameserver, start="earliest") as c:
            (queue,) = c.queues("T")
            assert [m.body for m in c.read(queue, 0).messages] == [b"x"]
            assert (c.min_offset(queue), c.max_offset(queue)) == (0, 1)
            assert c.committed(queue) is None


class TestConsumer:
    def consumer(self, remote):
        return sync.Consumer("cg", "T", remote.nameserver, start="earliest")

    def test_break_acknowledges(self, remote):
        for i in range(3):
            remote.put(b"%d" % i)
        seen = []
        with self.consumer(remote) as c:
            for message in c:
                seen.append(message.body)
                if len(seen) == 2:
                    break
        assert seen == [b"0", b"1"]
        # The commit is one-way: it arrives a moment after the close.
        wait_until(lambda: remote.committed() == 2, what="the commit")

    def test_error_sends_the_message_back(self, remote):
        remote.put(b"x")

        def work():
            with self.consumer(remote) as c:
                for _ in c:
                    raise ValueError("mine")

        with pytest.raises(ValueError, match="mine"):
            work()
        assert remote.cluster.broker.count(BACK) == 1

    def test_error_caught_before_close_sends_the_message_back(self, remote):
        for i in range(2):
            remote.put(b"%d" % i)

        def failing(c):
            for _ in c:
                raise ValueError("mine")

        with self.consumer(remote) as c:
            with pytest.raises(ValueError, match="mine"):
                failing(c)
            seen = []
            for message in c:
                seen.append((message.body, message.reconsume_times))
                if len(seen) == 2:
                    break
        assert sorted(seen) == [(b"0", 1), (b"1", 0)]

    def test_close_from_another_thread_ends_the_loop(self, remote):
        c = self.consumer(remote).start()
        closer = threading.Timer(0.1, c.close)
        closer.start()
        assert list(c) == []
        closer.join()


class TestRun:
    def test_handlers_run_in_threads_until_the_consumer_is_closed(self, remote):
        for i in range(4):
            remote.put(b"%d" % i)
        together = threading.Barrier(4)
        seen = []

        def handler(message):
            if not message.reconsume_times:
                together.wait(10)
                if message.body == b"1":
                    raise Retry(0)
            seen.append(message.body)

        with sync.Consumer("cg", "T", remote.nameserver, start="earliest", concurrency=4) as c:
            running = threading.Thread(target=c.run, args=(handler,))
            running.start()
            wait_until(lambda: len(seen) == 4)
            c.close()
            running.join(10)
            assert not running.is_alive()
        assert sorted(seen) == [b"0", b"1", b"2", b"3"]
        assert remote.committed() == 4
        with pytest.raises(ClientClosed):
            c.run(handler)

    def test_a_message_whose_handler_returns_a_coroutine_is_not_lost(self, remote):
        async def handle(message):
            pass

        def start(message):
            return handle(message)

        remote.put(b"x")
        c = sync.Consumer("cg", "T", remote.nameserver, start="earliest")
        running = threading.Thread(target=c.run, args=(start,))
        running.start()
        wait_until(lambda: c.stats.retried)
        c.close()
        running.join(10)
        assert c.stats.acknowledged == 0

    def test_an_interrupted_run_lets_its_handlers_finish(self, remote, request):
        """Ctrl-C in a backlog: no message fails because the threads have ended."""
        for _ in range(300):
            remote.put(b"x")
        seen = []

        def handler(message):
            seen.append(message)
            if message.queue_offset == 20:
                signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            time.sleep(0.001)

        previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
        request.addfinalizer(lambda: signal.signal(signal.SIGUSR1, previous))
        with sync.Consumer("cg", "T", remote.nameserver, start="earliest", concurrency=8) as c:
            with pytest.raises(KeyboardInterrupt):
                c.run(handler)
            assert c.stats.acknowledged == len(seen)
            assert (c.stats.retried, c.stats.in_progress) == (0, 0)
        assert remote.committed() == len(seen)

    def test_a_handler_may_end_the_program(self, remote):
        remote.put(b"x")

        def handler(message):
            sys.exit(3)

        with pytest.raises(SystemExit, match="3"):
            sync.Consumer("cg", "T", remote.nameserver, start="earliest").run(handler)
        wait_until(lambda: remote.cluster.broker.count(BACK) == 1)
        assert loop_threads() == []
