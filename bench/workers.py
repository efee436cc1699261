"""How fast one Python worker drains a backlog, beside nats-py on JetStream.

python -m bench.workers [--rows 'by-key*'] [--handler-ms 0 5] [--rounds 3] [--seconds 2]

Consumers have their default settings. ledgermq's three brokers fsync, and NATS's three do not.
The row `nats` needs Go, or --nats-server, and `pip install nats-py`.
"""

import asyncio
import importlib
import sys
import tempfile
import threading
import time
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager
from fnmatch import fnmatch
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, NamedTuple
from uuid import uuid4

import ledgermq
from bench import tools
from bench.peers.nats import NatsGroup
from bench.proc import cpu_s
from ledgermq import sync
from ledgermq.testing import cluster

_BACKLOG, _IN_FLIGHT, _BODY = 60_000, 500, b"x" * 256
_CONCURRENCY = 20
_TIMEOUT_S = 60


class Row(NamedTuple):
    """A worker, and the number of keys in its backlog."""

    kind: type[Any]
    keys: int = 1000
    is_ordered: bool = False
    has_batches: bool = False


ROWS = {
    f"{prefix}{name}{'-batches' * has_batches}": row._replace(has_batches=has_batches)
    for prefix, module in (("", ledgermq), ("sync-", sync))
    for name, row in {
        "consumer": Row(module.Consumer),
        "simple": Row(module.SimpleConsumer),
        "by-key": Row(module.SimpleConsumer, is_ordered=True),
        "one-key": Row(module.SimpleConsumer, keys=1, is_ordered=True),
    }.items()
    for has_batches in (False, True)
    if has_batches or row.keys > 1  # bench/lone.py has the single messages of one key
}
# The value is `max_ack_pending`.
NATS_ROWS = {"nats": 1000}


class Meter:
    """Handlers that wait `handler_s`, and count from the first call until the sample is over.

    Attributes:
        result: messages per second, and µs of CPU time for each in the worker and in the servers.
    """

    def __init__(self, servers: Collection[int], handler_s: float, seconds: float) -> None:
        self.handler_s = handler_s
        self.result = 0.0, 0.0, 0.0
        self._servers = servers
        self._seconds = seconds
        self._count = 0
        self._start = 0.0, 0.0, 0.0
        self._done = threading.Event()

    def _clocks(self) -> tuple[float, float, float]:
        return time.monotonic(), time.process_time(), sum(map(cpu_s, self._servers))

    def _add(self, subject: object) -> None:
        if not self._count:
            self._start = self._clocks()
        more = len(subject) if isinstance(subject, list) else 1
        self._count += more
        is_over = self._count >= _BACKLOG or time.monotonic() - self._start[0] > self._seconds
        if is_over and not self._done.is_set():
            times = zip(self._start, self._clocks(), strict=True)
            wall_s, own_s, servers_s = ((end - start) / self._count for start, end in times)
            self.result = 1 / wall_s, own_s * 1e6, servers_s * 1e6
            self._done.set()

    async def in_task(self, subject: object) -> None:
        """Handle a message or a batch."""
        self._add(subject)
        if self.handler_s:
            await asyncio.sleep(self.handler_s)

    def in_thread(self, subject: object) -> None:
        """Handle a message or a batch."""
        self._add(subject)
        if self.handler_s:
            time.sleep(self.handler_s)

    async def wait(self) -> None:
        """Wait for the result."""
        if not await asyncio.to_thread(self._done.wait, _TIMEOUT_S):
            raise SystemExit(f"the worker got only {self._count} messages in {_TIMEOUT_S} s")


# The ids of a side's servers, and the function that runs one of its rows.
_Side = tuple[Collection[int], Callable[[str, Meter], Any]]


async def _fill(send: Callable[[int], Awaitable[object]]) -> None:
    for start in range(0, _BACKLOG, _IN_FLIGHT):
        await asyncio.gather(*map(send, range(start, start + _IN_FLIGHT)))


async def _fill_topic(nameserver: str, keys: int) -> None:
    async with ledgermq.Admin(nameserver) as admin, ledgermq.Producer("load", nameserver) as sender:
        await admin.create_topic(f"Keys{keys}", queues=8)
        # Keys that take turns would be easier: the next message of each would be adjacent.
        names = [f"k{n % keys}" for n in range(_BACKLOG)]
        Random(1).shuffle(names)
        await _fill(lambda n: sender.send(f"Keys{keys}", _BODY, key=names[n]))


async def _drain(nameserver: str, name: str, meter: Meter) -> None:
    row, is_blocking = ROWS[name], name.startswith("sync-")
    consumer = row.kind(
        uuid4().hex, f"Keys{row.keys}", nameserver, start="earliest", ordered=row.is_ordered
    )
    function: Any = meter.in_thread if is_blocking else meter.in_task
    handler = ledgermq.BatchHandler(function) if row.has_batches else function
    run = asyncio.to_thread(consumer.run, handler) if is_blocking else consumer.run(handler)
    running = asyncio.create_task(run)
    try:
        await meter.wait()
    finally:
        await (asyncio.to_thread(consumer.close) if is_blocking else consumer.close())
        await running


@contextmanager
def _ledgermq(names: list[str], _given: Namespace) -> Iterator[_Side]:
    with cluster({"flushDiskType": "SYNC_FLUSH"}) as running:
        for keys in {ROWS[name].keys for name in names}:
            asyncio.run(_fill_topic(running.nameserver, keys))
        processes = running._processes
        pids = [pid for node in processes.nodes if (pid := processes.pid(node))]
        yield pids, partial(_drain, running.nameserver)


async def _fill_stream(url: str) -> None:
    async with await importlib.import_module("nats").connect(url) as connection:
        stream = connection.jetstream(timeout=_TIMEOUT_S)
        await _fill(lambda _: stream.publish("work", _BODY))


async def _drain_stream(url: str, name: str, meter: Meter) -> None:
    async def handle(message: Any) -> None:
        await meter.in_task(message)
        await message.ack()

    async def work() -> None:
        while True:
            await handle(await arrived.get())

    nats, arrived = importlib.import_module("nats"), asyncio.Queue[Any]()
    async with await nats.connect(url) as connection:
        # nats-py runs one callback at a time, so handlers that wait need tasks.
        workers = [asyncio.create_task(work()) for _ in range(_CONCURRENCY)]
        stream, durable = connection.jetstream(timeout=_TIMEOUT_S), uuid4().hex
        subscription = await stream.subscribe(
            "work",
            durable=durable,
            cb=arrived.put if meter.handler_s else handle,
            manual_ack=True,
            config=nats.js.api.ConsumerConfig(max_ack_pending=NATS_ROWS[name]),
        )
        await meter.wait()
        for worker in workers:
            worker.cancel()
        await subscription.unsubscribe()
        await stream.delete_consumer("WORK", durable)


@contextmanager
def _nats(_names: list[str], given: Namespace) -> Iterator[_Side]:
    binary = given.nats_server or tools.build_nats()
    with tempfile.TemporaryDirectory() as folder, NatsGroup(Path(folder), binary) as group:
        group.create_stream("WORK", ["work"])
        url = f"nats://{group.leader_address()}"
        asyncio.run(_fill_stream(url))
        yield list(group.processes.values()), partial(_drain_stream, url)


def _measure(side: _Side, names: list[str], given: Namespace) -> None:
    pids, drain = side
    samples = defaultdict(list)
    for _, handler_ms, name in product(range(given.rounds), given.handler_ms, names):
        meter = Meter(pids, handler_ms / 1000, given.seconds)
        asyncio.run(drain(name, meter))
        samples[name, handler_ms].append(meter.result)
    for (name, handler_ms), results in samples.items():
        rates, own_us, servers_us = zip(*results, strict=True)
        print(
            f"{name}, {handler_ms:g} ms: {median(rates):,.0f}/s ({min(rates):,.0f} to"
            f" {max(rates):,.0f}); worker {median(own_us):.1f} µs, servers"
            f" {median(servers_us):.1f} µs",
            flush=True,
        )


def main() -> None:
    """Measure the rows in turn, and print the medians."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--rows", nargs="+", default=["*"], help=", ".join([*ROWS, *NATS_ROWS]))
    parser.add_argument("--handler-ms", nargs="+", type=float, default=[0, 5])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="the longest time of a sample")
    parser.add_argument("--nats-server", type=Path)
    given = parser.parse_args()
    print(f"Python {sys.version}")
    for start, rows in ((_ledgermq, list(ROWS)), (_nats, list(NATS_ROWS))):
        if names := [name for name in rows if any(fnmatch(name, each) for each in given.rows)]:
            with start(names, given) as side:
                _measure(side, names, given)


if __name__ == "__main__":
    main()
