"""Rate and CPU time of an empty Celery task on ledgermq, Redis and RabbitMQ, in turn.

python -m bench.celery_tasks [--tasks 3000] [--rounds 3] [--threads 16] [BROKER ...]

It needs `redis-server`, `pip install redis`, and `rabbitmq-server` with `epmd` on the PATH; Debian
has the latter in /usr/lib/rabbitmq/bin. ledgermq and RabbitMQ's quorum queue confirm a task when a
majority of three servers has it on disk. Redis keeps it in memory.
"""

import os
import subprocess
import sys
import tempfile
import time
from argparse import ArgumentParser
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from celery import Celery

import ledgermq.celery  # noqa: F401 (makes ledgermq:// known)
from bench import celery_brokers
from bench.proc import cpu_s

_TASK = "bench.nothing"

_BROKERS = {
    "ledgermq": celery_brokers.ledgermq,
    "Redis": celery_brokers.redis,
    "RabbitMQ": celery_brokers.rabbitmq,
}


def _app(url: str) -> Celery:
    new = Celery("bench", broker=url)
    new.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)
    if url.startswith("amqp:"):
        new.conf.task_default_queue_type = "quorum"
        new.conf.broker_transport_options = {"confirm_publish": True}
    return new


app = _app(os.environ.get("BENCH_BROKER", "memory://"))


@app.task(name=_TASK)  # type: ignore[untyped-decorator]
def nothing() -> None:
    """Do nothing."""


def _measure(url: str, brokers: list[int], tasks: int, threads: int) -> dict[str, float]:
    """Return the rate, and µs of CPU time for a task in the sender, the worker and the brokers."""
    # An application keeps its connections, so each broker gets one of its own.
    sender = _app(url)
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
            groups = {
                "sender": [os.getpid()],
                "worker": celery_brokers.family(worker.pid),
                "brokers": brokers,
            }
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
    """Measure the brokers in turn, and print the medians."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=3000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--threads", type=int, default=16, help="that send at the same time")
    parser.add_argument("brokers", nargs="*", choices=_BROKERS, help="[default: all]")
    given = parser.parse_args()
    found: dict[str, list[dict[str, float]]] = {b: [] for b in given.brokers or _BROKERS}
    for _ in range(given.rounds):
        for name, rounds in found.items():
            with _BROKERS[name]() as (url, pids):
                rounds.append(_measure(url, pids, given.tasks, given.threads))
    for name, rounds in found.items():
        parts = {part: median(used[part] for used in rounds) for part in rounds[0]}
        rate = parts.pop("rate")
        shown = ", ".join(f"{part} {us:.0f} µs" for part, us in parts.items())
        print(f"{name}: {rate:,.0f}/s, {sum(parts.values()):.0f} µs for a task ({shown})")


if __name__ == "__main__":
    main()
