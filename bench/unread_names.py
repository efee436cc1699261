"""What unread names of a lite topic cost: `python -m bench.unread_names [NAMES [QUEUES]]`."""

import asyncio
import sys
import tempfile
import time
from pathlib import Path

from ledgermq import Message, Producer, SimpleConsumer
from tests.support.cluster import Cluster, Node

from . import proc

_BATCH, _TIMEOUT_S = 1000, 120
# Long enough for a sweep of the leader, and for the return of its free memory.
_SETTLE_S = 12


def _name(number: int) -> str:
    return f"session-{number:028}"


def _leader(cluster: Cluster) -> Node:
    leader = cluster.leader()
    assert leader is not None
    return leader


def _print_memory(what: str, node: Node) -> None:
    now, peak = proc.pss_bytes(node.pid), proc.peak_bytes(node.pid)
    print(f"{what}: {now / 1e6:.0f} MB, peak RSS {peak / 1e6:.0f} MB", flush=True)


async def _subscribe(what: str, consumer: SimpleConsumer, name: str) -> None:
    """Print the time from a subscription to the name's message."""
    start_s = time.monotonic()
    await consumer.subscribe(name)
    (message,) = await consumer.receive(timeout=_TIMEOUT_S)
    print(f"{what}: {(time.monotonic() - start_s) * 1000:.0f} ms", flush=True)
    assert message.key == name
    await consumer.ack(message)


async def _measure(cluster: Cluster, names: int) -> None:
    async with (
        Producer("chat", cluster.name_server) as producer,
        SimpleConsumer("web", "Chat", cluster.name_server, keys=[], timeout=_TIMEOUT_S) as consumer,
    ):
        _print_memory("the leader at the start", leader := _leader(cluster))
        start_s = time.monotonic()
        for start in range(0, names, _BATCH):
            keys = map(_name, range(start, min(start + _BATCH, names)))
            batch = [Message("Chat", b"bye", properties={"__SHARDINGKEY": key}) for key in keys]
            await producer.send_batch("Chat", batch, timeout=_TIMEOUT_S)
        print(f"{names} names sent in {time.monotonic() - start_s:.0f} s")
        await _subscribe("the newest name, at once", consumer, _name(names - 1))
        await asyncio.sleep(_SETTLE_S)
        _print_memory("the leader", leader)
        _print_memory("a follower", next(node for node in cluster.nodes if node is not leader))
        await _subscribe("a late subscription", consumer, _name(names // 2))
        before = {node: proc.cpu_s(node.pid) for node in cluster.nodes if node is not leader}
        cluster.kill9(leader)
        await _subscribe("a subscription at a kill of the leader", consumer, _name(names // 3))
        used_s = max(proc.cpu_s(node.pid) - cpu_s for node, cpu_s in before.items())
        print(f"CPU time of the new leader until then: {used_s:.2f} s")
        await _subscribe("the next one", consumer, _name(0))
        _print_memory("the new leader", _leader(cluster))


def main(names: int = 1_000_000, queues: int = 8) -> None:
    """Send one message to each name, which no consumer of a group of three nodes reads."""
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder)) as cluster:
        topic = f"-t Chat -r {queues} -w {queues} -a +message.type=LITE"
        cluster.mqadmin("updateTopic", "-b", _leader(cluster).address, *topic.split())
        asyncio.run(_measure(cluster, names))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
