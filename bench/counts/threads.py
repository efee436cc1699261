"""Compares the CPU time of threads that share a `sync.Producer` with that of as many tasks.

    python -m bench.counts.threads

A count omits the kernel and the switches of threads, so this measures times at a real local
cluster. Threads and tasks take turns, and the figures are medians. The exit status is 1 if 80
threads need more than twice the time of 80 tasks.
"""

import asyncio
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median

from ledgermq import Producer, sync
from ledgermq.local import Cluster, on_free_ports

_BODY, _SAMPLES, _MAX_RATIO = b"x" * 256, 15, 2.0
# The sends of each thread or task in one sample, by their number.
_SENDS = {1: 100, 8: 50, 80: 30}


def _in_threads(producer: sync.Producer, pool: ThreadPoolExecutor, width: int) -> None:
    def send(_number: int) -> None:
        for _ in range(_SENDS[width]):
            producer.send("T", _BODY)

    list(pool.map(send, range(width)))


def _in_tasks(producer: Producer, runner: asyncio.Runner, width: int) -> None:
    async def send() -> None:
        for _ in range(_SENDS[width]):
            await producer.send("T", _BODY)

    async def send_all() -> None:
        await asyncio.gather(*(send() for _ in range(width)))

    runner.run(send_all())


def _cpu_us(work: Callable[[int], None], width: int) -> float:
    """Return the CPU time of one send."""
    start_s = time.process_time()
    work(width)
    return (time.process_time() - start_s) * 1e6 / (width * _SENDS[width])


def _compare(ways: tuple[Callable[[int], None], ...], width: int) -> float:
    """Print the times of threads and tasks, and return their ratio."""
    _warm_up, *samples = ([_cpu_us(way, width) for way in ways] for _ in range(_SAMPLES + 1))
    threads, tasks = map(median, zip(*samples, strict=True))
    ratio = median(one / other for one, other in samples)
    print(f"{width:2} threads {threads:4.0f} µs, tasks {tasks:4.0f} µs, ratio {ratio:.2f}")
    return ratio


def main() -> int:
    """Measure each number of senders."""
    with tempfile.TemporaryDirectory() as folder, Cluster(on_free_ports(Path(folder))) as cluster:
        names = cluster.settings.name_server
        with sync.Admin(names) as admin:
            admin.create_topic("T")
        with (
            sync.Producer("threads", names, timeout=30) as producer,
            ThreadPoolExecutor(max(_SENDS)) as pool,
            asyncio.Runner() as runner,
        ):
            twin = runner.run(Producer("tasks", names, timeout=30).start())
            ways = partial(_in_threads, producer, pool), partial(_in_tasks, twin, runner)
            ratios = [_compare(ways, width) for width in _SENDS]
            runner.run(twin.close())
    return int(ratios[-1] > _MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
