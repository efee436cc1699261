"""Benchmark of pysyncobj's Raft core: three processes, one replicated method.

    python -m bench.raft_pysyncobj --in-flight 64 --seconds 5

The leader makes proposals of 128 bytes, keeps a fixed number pending, and prints its rate as JSON.

The settings are the fastest ones found: ticks in the main thread (another thread would compete for
the interpreter); one message per entry for a single pending proposal, otherwise batches every 5 ms.
Its log is a list in memory, which is never compacted here, and nothing is written to a disk. Its
nodes exchange pickled objects, so run it on loopback only.
"""

import json
import logging
import multiprocessing
import time
from multiprocessing.connection import Connection
from typing import Any

import click

from tests.support.ports import free_ports

BATCH_S = 0.005
# Longest wait of a tick for the network; a longer one than the batch period would delay batches.
TICK_S = 0.001
BODY = b"x" * 128
WARM_UP_S = 1.0
START_TIMEOUT_S = 30.0
_MISSING = "pysyncobj is not installed: pip install 'ledgermq[test]', or pip install pysyncobj"


def make_node(me: int, ports: list[int], in_flight: int) -> Any:
    """Create one member."""
    from pysyncobj import SyncObj, SyncObjConf, replicated  # noqa: PLC0415 - an extra

    class Register(SyncObj):  # type: ignore[misc]
        """Stores the last value."""

        @replicated  # type: ignore[untyped-decorator]
        def put(self, value: bytes) -> None:
            """Store a value."""
            self.value = value

    addresses = [f"127.0.0.1:{port}" for port in ports]
    batched = in_flight > 1
    conf = SyncObjConf(
        autoTick=False,
        appendEntriesUseBatch=batched,
        # Without batches, this is only the period of heartbeats.
        appendEntriesPeriod=BATCH_S if batched else 0.1,
        connectionRetryTime=0.2,
        logCompactionMinEntries=1 << 40,
        logCompactionMinTime=1 << 30,
    )
    return Register(addresses[me], [a for i, a in enumerate(addresses) if i != me], conf=conf)


def member(me: int, ports: list[int], in_flight: int, seconds: float, report: Connection) -> None:
    """Run one member. The leader reports the rate of the proposals made in the measured time."""
    # It logs hundreds of warnings about applied entries in a healthy group.
    logging.basicConfig(level=logging.ERROR)
    node = make_node(me, ports, in_flight)
    # The parent process ends followers.
    while not (node.isReady() and leads(node)):
        node.doTick(TICK_S)
    begin = time.perf_counter() + WARM_UP_S
    end = begin + seconds
    commits: list[float] = []

    def propose() -> None:
        started = time.perf_counter()

        def done(_: object, error: int) -> None:
            if (now := time.perf_counter()) < end:
                if not error and started >= begin:
                    commits.append(now)
                propose()

        node.put(BODY, callback=done)

    for _ in range(in_flight):
        propose()
    while time.perf_counter() < end:
        node.doTick(TICK_S)
    report.send(round(len(commits) / (commits[-1] - begin), 1) if commits else 0.0)


def leads(node: Any) -> bool:
    """Whether this member leads and both others are connected."""
    status = node.getStatus()
    connected = [v for k, v in status.items() if k.startswith("partner_node_status_server_")]
    return bool(node._isLeader()) and all(v == 2 for v in connected)


@click.command(help=__doc__)
@click.option("--in-flight", default=64, show_default=True, help="pending proposals")
@click.option("--seconds", default=5.0, show_default=True)
def main(in_flight: int, seconds: float) -> None:
    """The command line."""
    try:
        import pysyncobj  # noqa: F401, PLC0415 - an extra
    except ImportError:
        raise click.ClickException(_MISSING) from None
    context, ports = multiprocessing.get_context("spawn"), free_ports(3)
    rate, report = context.Pipe(duplex=False)
    # Daemon processes are ended when this one exits.
    for me in range(len(ports)):
        context.Process(
            target=member, args=(me, ports, in_flight, seconds, report), daemon=True
        ).start()
    if not rate.poll(START_TIMEOUT_S + WARM_UP_S + seconds):
        raise click.ClickException("no member led and reported in time")
    click.echo(json.dumps({"per_s": rate.recv()}))


if __name__ == "__main__":
    main()
