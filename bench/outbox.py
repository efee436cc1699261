"""Measures the outbox: `./test.sh run bench.outbox postgresql --rows 1000000`.

The rate of a backlog is a share of that of `send_many`, which runs before and after it on the same
three brokers. The idle latency is the time from a commit to a consumer.
"""

import argparse
import os
import statistics
import time
from functools import cache
from itertools import batched
from typing import Any

import sqlalchemy as sa

from ledgermq import outbox_tables, sync, testing
from ledgermq.base.clock import wall_ms
from ledgermq.client.outbox.sql import statements
from tests.support.databases import KINDS, Database, database

BODY = b"x" * 200
KEYS = 10_000
_DIRECT = 100_000


def fill(db: Database, rows: int, keys: int) -> None:
    """Insert the rows that `send` would, but faster."""
    outbox = sync.Outbox()

    @cache
    def of_key(key: int) -> dict[str, Any]:
        parts = {"tag": None, "keys": None, "properties": None, "delay_level": 0}
        with outbox._new_row("T", BODY, 0, None, None, key=f"k{key}", **parts) as values:
            return values

    def row(number: int) -> dict[str, Any]:
        first, msg_id = of_key(number % keys), os.urandom(16).hex().upper()
        properties = first["properties"].replace(first["msg_id"].encode(), msg_id.encode())
        return first | {"msg_id": msg_id, "properties": properties, "due_ms": wall_ms()}

    for numbers in batched(range(rows), 10_000, strict=False):
        with db.engine.begin() as connection:
            connection.execute(statements.INSERT, [*map(row, numbers)])


def direct_rate(nameserver: str) -> float:
    """Return the messages per second of `send_many`."""
    with sync.Producer("direct", nameserver, timeout=60) as producer:
        producer.send_many("T", [BODY] * 2000)
        begin_s = time.perf_counter()
        producer.send_many("T", [BODY] * _DIRECT)
        return _DIRECT / (time.perf_counter() - begin_s)


def idle_latencies(db: Database, nameserver: str) -> list[float]:
    """Return the seconds from the commits of single messages to their consumer."""
    outbox, found = sync.Outbox(), []
    with (
        sync.OutboxSender("shop", db.url, nameserver),
        sync.PullConsumer("idle", "Idle", nameserver, timeout=30) as consumer,
    ):
        for number in range(41):
            time.sleep(0.013 * (number % 8))  # any phase of the sender's polls
            with db.engine.begin() as connection:
                outbox.send(connection, "Idle", BODY)
            begin_s = time.perf_counter()
            assert consumer.poll(timeout=30)
            found.append(time.perf_counter() - begin_s)
    return found[1:]


def main() -> None:
    """Print both figures for a database."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("database", choices=KINDS)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--keys", type=int, default=KEYS)
    args = parser.parse_args()
    with database(args.database) as db, testing.cluster() as cluster:
        metadata = sa.MetaData()
        outbox_tables(metadata)
        metadata.create_all(db.engine)
        with sync.Admin(cluster.nameserver, timeout=30) as admin:
            for topic in "T", "Idle":
                admin.create_topic(topic)
            idle = idle_latencies(db, cluster.nameserver)
            print(f"idle: median {statistics.median(idle):.3f} s, maximum {max(idle):.3f} s")
            fill(db, args.rows, args.keys)
            before, stored = direct_rate(cluster.nameserver), sum(admin.offsets("T").values())
            sender = sync.OutboxSender("shop", db.url, cluster.nameserver)
            begin_s, cpu_s = time.perf_counter(), time.process_time()
            testing.drain_outbox(sender, timeout=3600)
            rate = args.rows / (time.perf_counter() - begin_s)
            cpu_us = (time.process_time() - cpu_s) / args.rows * 1e6
            assert sum(admin.offsets("T").values()) - stored == args.rows
        after = direct_rate(cluster.nameserver)
    print(
        f"backlog: {rate:.0f} rows/s, {cpu_us:.0f} µs of the sender's CPU each;"
        f" send_many: {before:.0f} and {after:.0f}/s; ratio {2 * rate / (before + after):.2f}"
    )


if __name__ == "__main__":
    main()
