"""`serve`: workers as processes that get real signals."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ledgermq import Consumer, NameServerUnreachable, WrongLoop, sync
from tests.support import free_ports

# Each handler holds its message until a line arrives on stdin.
START = """
import asyncio, logging, sys
from ledgermq import Consumer, sync

logging.basicConfig(level="INFO", stream=sys.stdout)
options = {"start": "earliest", "drain_timeout": float(sys.argv[1])}
"""
WORKERS = {
    "asyncio": """
async def handle(message):
    print("handling", flush=True)
    line = asyncio.Event()
    asyncio.get_running_loop().add_reader(0, line.set)
    await line.wait()

consumer = Consumer("cg", "T", **options)
asyncio.run(consumer.serve(handle))
print("acknowledged", consumer.stats.acknowledged)
""",
    "sync": """
def handle(message):
    print("handling", flush=True)
    input()

consumer = sync.Consumer("cg", "T", **options)
consumer.serve(handle)
print("acknowledged", consumer.stats.acknowledged)
""",
}
SIGNALS = [signal.SIGINT, signal.SIGTERM]


async def read_until(worker: asyncio.subprocess.Process, text: bytes) -> None:
    await worker.stdout.readuntil(text)


@asynccontextmanager
async def working(
    cluster, program: str, drain_s: float
) -> AsyncIterator[asyncio.subprocess.Process]:
    """A worker with one message."""
    cluster.put("T", 0, b"x")
    root = str(Path(__file__).parents[3])
    worker = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", START + program, str(drain_s)),
        env=os.environ | {"NAMESRV_ADDR": cluster.nameserver, "PYTHONPATH": root},
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        async with asyncio.timeout(40):
            yield worker
    finally:
        if worker.returncode is None:
            worker.kill()
        await worker.communicate(b"")


@asynccontextmanager
async def stopping(
    cluster, kind: str, number: int, drain_s: float = 60
) -> AsyncIterator[asyncio.subprocess.Process]:
    """A worker that got a signal while its handler had a message."""
    async with working(cluster, WORKERS[kind], drain_s) as worker:
        await read_until(worker, b"handling")
        worker.send_signal(number)
        await read_until(worker, b"is stopping")
        yield worker


async def next_body(cluster) -> bytes:
    async with asyncio.timeout(20), Consumer("cg", "T", cluster.nameserver, start="earliest") as c:
        return (await anext(aiter(c))).body


@pytest.mark.thorough
@pytest.mark.parametrize("kind", WORKERS)
@pytest.mark.parametrize("number", SIGNALS)
async def test_signal_finishes_and_commits_the_message_in_progress(cluster, kind, number):
    async with stopping(cluster, kind, number) as worker:
        cluster.put("T", 0, b"after the signal")
        printed, _ = await worker.communicate(b"\n")
    assert worker.returncode == 0
    assert printed.endswith(b"acknowledged 1\n")
    assert await next_body(cluster) == b"after the signal"


@pytest.mark.parametrize(("kind", "second"), list(zip(WORKERS, SIGNALS, strict=True)))
async def test_second_signal_exits_at_once_and_loses_nothing(cluster, kind, second):
    async with stopping(cluster, kind, signal.SIGTERM) as worker:
        worker.send_signal(second)
        assert await worker.wait() == 128 + second
    assert await next_body(cluster) == b"x"


# As one that arrives just before the main thread waits, such a signal interrupts no wait.
SIGNALS_OF_A_THREAD = """
import signal, threading, time

def handle(message):
    for _ in range(2):
        time.sleep(0.7)
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
    input()

sync.Consumer("cg", "T", **options).serve(handle)
"""


@pytest.mark.parametrize("drain_s", [60, pytest.param(0.01, marks=pytest.mark.thorough)])
async def test_signals_that_do_not_interrupt_the_main_thread_count(cluster, drain_s):
    async with working(cluster, SIGNALS_OF_A_THREAD, drain_s) as worker:
        assert await worker.wait() == 128 + signal.SIGTERM


async def test_handler_is_cancelled_after_the_drain_timeout(cluster):
    async with stopping(cluster, "asyncio", signal.SIGTERM, drain_s=0.1) as worker:
        assert await worker.wait() == 0
    assert await next_body(cluster) == b"x"


async def test_message_of_a_hanging_thread_goes_to_another_consumer(cluster):
    async with stopping(cluster, "sync", signal.SIGTERM, drain_s=0.1) as worker:
        assert await next_body(cluster) == b"x"
        await worker.communicate(b"\n")
    assert worker.returncode == 0


async def test_one_signal_stops_all_consumers_and_handlers_are_restored(cluster):
    before = [signal.getsignal(number) for number in SIGNALS]
    cluster.put("T", 0, b"x")
    first = Consumer("first", "T", cluster.nameserver)
    second = Consumer("second", "T", cluster.nameserver, start="earliest")
    async with asyncio.timeout(20):
        await asyncio.gather(
            first.serve(lambda _: None), second.serve(lambda _: signal.raise_signal(signal.SIGINT))
        )
    assert second.stats.acknowledged == 1
    assert [signal.getsignal(number) for number in SIGNALS] == before


def test_failed_start_raises_and_handlers_are_restored():
    before = [signal.getsignal(number) for number in SIGNALS]
    [port] = free_ports(1)
    with pytest.raises(NameServerUnreachable):
        sync.Consumer("cg", "T", f"127.0.0.1:{port}", timeout=0.1).serve(print)
    assert [signal.getsignal(number) for number in SIGNALS] == before


async def test_serve_is_rejected_outside_of_the_main_thread(cluster):
    where = cluster.nameserver
    with pytest.raises(WrongLoop, match="only the main thread"):
        await asyncio.to_thread(sync.Consumer("cg", "T", where).serve, print)
    with pytest.raises(WrongLoop, match=r"Call run\(\)"):
        await asyncio.to_thread(asyncio.run, Consumer("cg", "T", where).serve(print))
