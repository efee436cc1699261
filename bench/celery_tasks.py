"""Rate and CPU time of an empty Celery task on ledgermq and on Redis, in turn on the same machine.

python -m bench.celery_tasks [--tasks 3000] [--rounds 3] [--threads 16]

Needs `redis-server` (Debian: redis-server) and `pip install redis`. Both brokers are as they come:
ledgermq has each task on the disks of a majority of three brokers, Redis in its memory.
"""

import os
import subprocess
import sys
import tempfile
import time
from argparse import ArgumentParser
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from celery import Celery

import ledgermq.celery  # noqa: F401 (makes ledgermq:// known)
from bench.proc import cpu_s
from ledgermq.celery_transport.link import links
from ledgermq.testing import cluster
from tests.support.ports import free_ports

_TASK = "bench.nothing"

app = Celery("bench", broker=os.environ.get("BENCH_BROKER", "memory://"))
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)


@app.task(name=_TASK)  # type: ignore[untyped-decorator]
def nothing() -> None:
    """Do nothing."""


@contextmanager
def _ledgermq() -> Iterator[tuple[str, list[int]]]:
    with cluster({"flushDiskType": "SYNC_FLUSH"}) as running:
        processes = running._processes
        pids = [pid for node in processes.nodes if (pid := processes.pid(node))]
        yield f"ledgermq://{running.nameserver}", pids
        links.close()


@contextmanager
def _redis() -> Iterator[tuple[str, list[int]]]:
    (port,) = free_ports(1)
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    with subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL) as server:
        try:
            yield f"redis://127.0.0.1:{port}/0", [server.pid]
        finally:
            server.terminate()


def _family(pid: int) -> list[int]:
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *(p for child in children for p in _family(int(child)))]


def _measure(url: str, brokers: list[int], tasks: int, threads: int) -> dict[str, float]:
    """Return the rate, and µs of CPU time for a task in the sender, the worker and the brokers."""
    # An application keeps its connections, so each broker gets one of its own.
    sender = Celery("sender", broker=url)
    words = ["-A", "bench.celery_tasks", "worker", "-c", "2", "--without-gossip", "-l", "INFO"]
    with tempfile.TemporaryFile() as log:
        worker = subprocess.Popen(
            [sys.executable, "-m", "celery", *words],
            env=os.environ | {"BENCH_BROKER": url},
            stdout=log,
            stderr=log,
        )

        def wait_for(text: bytes, count: int) -> None:
            while os.pread(log.fileno(), 1 << 30, 0).count(text) < count:
                if worker.poll() is not None:
                    raise SystemExit(f"the worker ended: {os.pread(log.fileno(), 10_000, 0)!r}")
                time.sleep(0.1)

        try:
            wait_for(b" ready.", 1)
            sender.send_task(_TASK)
            wait_for(b" succeeded in ", 1)
            groups = {"sender": [os.getpid()], "worker": _family(worker.pid), "brokers": brokers}
            before = {name: sum(map(cpu_s, pids)) for name, pids in groups.items()}
            start_s = time.monotonic()
            with ThreadPoolExecutor(threads) as pool:
                list(pool.map(lambda _: sender.send_task(_TASK), range(tasks)))
            sender_s = cpu_s(os.getpid()) - before["sender"]
            wait_for(b" succeeded in ", tasks + 1)
            used = {name: sum(map(cpu_s, pids)) - before[name] for name, pids in groups.items()}
            costs = {name: s / tasks * 1e6 for name, s in {**used, "sender": sender_s}.items()}
            return costs | {"rate": tasks / (time.monotonic() - start_s)}
        finally:
            worker.terminate()
            worker.wait()


def main() -> None:
    """Measure both in turn, and print the medians."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=3000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--threads", type=int, default=16, help="that send at the same time")
    given = parser.parse_args()
    found: dict[str, list[dict[str, float]]] = {"ledgermq": [], "Redis": []}
    for _ in range(given.rounds):
        for name, server in (("ledgermq", _ledgermq), ("Redis", _redis)):
            with server() as (url, pids):
                found[name].append(_measure(url, pids, given.tasks, given.threads))
    for name, rounds in found.items():
        parts = {part: median(used[part] for used in rounds) for part in rounds[0]}
        rate = parts.pop("rate")
        shown = ", ".join(f"{part} {us:.0f} µs" for part, us in parts.items())
        print(f"{name}: {rate:,.0f}/s, {sum(parts.values()):.0f} µs for a task ({shown})")


if __name__ == "__main__":
    main()
