"""What messages cost that travel alone, beside NATS JetStream. Both sides fsync on three replicas.

python -m bench.lone [--rows key keyed] [--rounds 3] [--seconds 2]

It needs Go, or --nats-server, and `pip install nats-py`.
"""

import asyncio
import importlib
import random
import struct
import tempfile
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import count
from pathlib import Path
from statistics import median
from time import monotonic
from typing import Any, NamedTuple

from bench import tools
from bench.peers.nats import NatsGroup
from bench.proc import cpu_s
from ledgermq import Admin, Producer, SimpleConsumer
from ledgermq.testing import cluster

# Each row is also the name of its topic and consumer group.
ROWS = {
    "send": "one send at a time",
    "pop": "200 messages a second at random times",
    "keyed": "the same by key; NATS keeps no order",
    "key": "the backlog of one key; NATS has max_ack_pending=1",
}
_RATE, _BACKLOG, _IN_FLIGHT = 200, 5000, 200
# A sample starts after so many messages; by then the leader has scanned the keys of a backlog.
_WARM_UP = 100
_TIMEOUT_S = 60
# 256 bytes, with the time of the send.
_BODY = struct.Struct(">d248x")

_Handler = Callable[[bytes], None]


class Side(NamedTuple):
    """Running servers; `send` takes topic, body and key."""

    pids: Collection[int]
    send: Callable[[str, bytes, str], Awaitable[object]]
    consuming: Callable[[str, _Handler], AbstractAsyncContextManager[None]]


@asynccontextmanager
async def _ledgermq(given: Namespace) -> AsyncIterator[Side]:
    @asynccontextmanager
    async def consuming(row: str, handle: _Handler) -> AsyncIterator[None]:
        async with SimpleConsumer(row, row, where, start="earliest", ordered=row != "pop") as one:
            run = asyncio.create_task(one.run(lambda message: handle(message.body)))
            yield
        await run

    with cluster({"flushDiskType": "SYNC_FLUSH"}) as running:
        where, processes = running.nameserver, running._processes
        pids = [pid for node in processes.nodes if (pid := processes.pid(node))]
        async with Admin(where) as admin, Producer("load", where) as producer:
            for row in given.rows:
                await admin.create_topic(row, queues=8)
            yield Side(pids, lambda row, body, key: producer.send(row, body, key=key), consuming)


@asynccontextmanager
async def _nats(given: Namespace) -> AsyncIterator[Side]:
    @asynccontextmanager
    async def consuming(row: str, handle: _Handler) -> AsyncIterator[None]:
        async def on_message(message: Any) -> None:
            handle(message.data)

        config = nats.js.api.ConsumerConfig(max_ack_pending=1 if row == "key" else 1000)
        subscription = await stream.subscribe(row, durable=row, cb=on_message, config=config)
        yield
        await subscription.unsubscribe()
        await stream.delete_consumer("WORK", row)

    nats, binary = importlib.import_module("nats"), given.nats_server or tools.build_nats()
    with (
        tempfile.TemporaryDirectory() as folder,
        NatsGroup(Path(folder), binary, sync_always=True) as group,
    ):
        group.create_stream("WORK", given.rows)
        async with await nats.connect(f"nats://{group.leader_address()}") as connection:
            stream, pids = connection.jetstream(timeout=_TIMEOUT_S), [*group.processes.values()]
            yield Side(pids, lambda row, body, _key: stream.publish(row, body), consuming)


async def _measure(side: Side, latencies_s: list[float], seconds: float) -> dict[str, float]:
    """Return messages a second, and in µs the servers' CPU time and the median latency."""
    while len(latencies_s) < _WARM_UP:  # noqa: ASYNC110 (an event would cost the handlers time)
        await asyncio.sleep(0.02)
    first, start_s, used_s = len(latencies_s), monotonic(), sum(map(cpu_s, side.pids))
    while monotonic() < start_s + seconds and len(latencies_s) < 0.9 * _BACKLOG:  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    own, used_s = latencies_s[first:], sum(map(cpu_s, side.pids)) - used_s
    rate = len(own) / (monotonic() - start_s)
    return {"rate": rate, "cpu": used_s / len(own) * 1e6, "p50": median(own) * 1e6}


async def _sample(side: Side, row: str, seconds: float) -> dict[str, float]:
    def handle(body: bytes) -> None:
        latencies_s.append(monotonic() - _BODY.unpack(body)[0])

    async def send(key: int = 0) -> bytes:
        await side.send(row, body := _BODY.pack(monotonic()), f"k{key}")
        return body

    latencies_s: list[float] = []
    for _ in range(_BACKLOG // _IN_FLIGHT if row == "key" else 0):
        await asyncio.gather(*(send() for _ in range(_IN_FLIGHT)))
    result = asyncio.create_task(_measure(side, latencies_s, seconds))
    if row == "send":
        while not result.done():
            handle(await send())
        return await result
    async with side.consuming(row, handle), asyncio.TaskGroup() as sends:
        due_s, gaps, numbers = monotonic(), random.Random(1), count()
        while row != "key" and not result.done():
            sends.create_task(send(next(numbers) % 1000))
            due_s += gaps.expovariate(_RATE)
            await asyncio.sleep(due_s - monotonic())
        return await result


async def _compare(given: Namespace) -> None:
    samples = defaultdict(list)
    for start in (_ledgermq, _nats) * given.rounds:
        async with start(given) as side:
            for row in given.rows:
                async with asyncio.timeout(_TIMEOUT_S + given.seconds):
                    samples[row].append(await _sample(side, row, given.seconds))
    for row, both in samples.items():
        for measure in ("rate" if row in {"send", "key"} else "p50", "cpu"):
            ours, theirs = ([sample[measure] for sample in both[n::2]] for n in (0, 1))
            ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
            print(
                f"{row}_{measure}: {median(ours):,.0f}; NATS {median(theirs):,.0f};"
                f" ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            )


def main() -> None:
    """Measure both sides in turn, and print the medians."""
    parser = ArgumentParser(description=__doc__)
    rows = ". ".join(map(": ".join, ROWS.items()))
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS), help=rows)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="the longest time of a sample")
    parser.add_argument("--nats-server", type=Path)
    asyncio.run(_compare(parser.parse_args()))


if __name__ == "__main__":
    main()
