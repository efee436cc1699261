"""How long recovery takes, and what failing messages cost; each beside a baseline of the same run.

python -m bench.recovery [--rows replace restore] [--messages 2000000] [--bytes 128] [--rounds 3]

The temporary folder needs five times the size of the messages. The row `replace` needs Go, or
--nats-server, and `pip install nats-py`.
"""

import asyncio
import importlib
import json
import logging
import os
import shutil
import tempfile
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from time import monotonic

from bench import tools
from bench.peers import ours
from bench.peers.nats import NatsGroup
from bench.proc import usage
from ledgermq import Admin, MessageExt, Producer, Reject, Retry, SimpleConsumer
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import wait_until
from tests.support.cluster import Node, ask

_TIMEOUT_S = 900
_IN_FLIGHT = 2000
# The rows of failures use so many messages, and their baselines ten times as many.
_FAILING = 4000

# A name, its seconds or µs, and those of its baseline.
_Sample = tuple[str, float, float]


@contextmanager
def _group(folder: Path) -> Iterator[ours.RemotingPeer]:
    launcher = ours.InstalledLauncher(pure=False)
    with ours.group(folder / "ours", flush="SYNC_FLUSH", launcher=launcher) as peer:
        yield peer


def _fill(peer: ours.RemotingPeer, topic: str, count: int, size: int) -> None:
    """Send messages, of which 1 % have the tag `wanted` and the property n=7."""

    async def send() -> None:
        async with Producer("load", peer.name_server, timeout=60, compress=False) as producer:
            for _ in range(count // _IN_FLIGHT):
                others = [body] * (_IN_FLIGHT * 99 // 100)
                await producer.send_many(topic, others, tag="other", properties={"n": "8"})
                wanted = [body] * (_IN_FLIGHT // 100)
                await producer.send_many(topic, wanted, tag="wanted", properties={"n": "7"})

    body = os.urandom(size)
    peer.create_topic(topic, 4)
    asyncio.run(send())


def _status(node: Node) -> dict[str, str]:
    with suppress(OSError, ValueError):
        reply = ask(node.address, request(RequestCode.GET_BROKER_RUNTIME_INFO))
        return dict(json.loads(reply.body)["table"])
    return {}


def _timed(is_done: Callable[[], object]) -> float:
    start_s = monotonic()
    wait_until(is_done, _TIMEOUT_S, "the end of the recovery")
    return monotonic() - start_s


def _copy_s(peer: ours.RemotingPeer) -> float:
    """Return the time of a plain copy of the leader's log, with fsync."""
    leader = peer.cluster.leader()
    assert leader is not None
    start_s, size = monotonic(), 0
    with tempfile.TemporaryFile(dir=leader.folder, buffering=0) as copy:
        for path in sorted(leader.folder.glob("**/dledger-*/data/0*")):
            with path.open("rb") as log:
                while (part := log.read(1 << 20)).strip(b"\0"):
                    size += copy.write(part)
        os.fsync(copy.fileno())
    print(f"the log has {size / 1e9:.2f} GB")
    return monotonic() - start_s


def _replace(folder: Path, given: Namespace) -> Iterator[_Sample]:
    def is_filled() -> bool:
        status = _status(node)
        return int(status.get("dLegerDurableIndex", -1)) >= last and "dLegerNoVote" not in status

    with _group(folder) as peer:
        _fill(peer, "T", given.messages, given.bytes)
        node = next(one for one in peer.cluster.nodes if one.name != peer.leader())
        last = int(_status(node)["dLegerDurableIndex"])
        peer.cluster.kill9(node)
        shutil.rmtree(node.folder / "store")
        copy_s = _copy_s(peer)
        peer.cluster.spawn(node)
        filled_s = _timed(is_filled)
    shutil.rmtree(folder / "ours")
    yield "replace, s; a copy", filled_s, copy_s
    yield "replace, s; NATS", filled_s, _replace_nats(folder, given)


def _replace_nats(folder: Path, given: Namespace) -> float:
    async def fill() -> None:
        url = f"nats://{group.leader_address()}"
        async with await importlib.import_module("nats").connect(url) as connection:
            stream, body = connection.jetstream(timeout=60), os.urandom(given.bytes)
            for _ in range(given.messages // _IN_FLIGHT):
                for _ in range(_IN_FLIGHT - 1):
                    await connection.publish("T", body)
                await stream.publish("T", body)

    def stored(name: str) -> int:
        blocks = (folder / name).glob("store/**/streams/T/msgs/*.blk")
        return sum(block.stat().st_size for block in blocks)

    with NatsGroup(folder, given.nats_server or tools.build_nats()) as group:
        group.create_stream("T", ["T"])
        asyncio.run(fill())
        leader = group.leader()
        name = next(name for name in group.processes if name != leader)
        group.restart_empty(name)
        return _timed(lambda: stored(name) >= stored(leader))


def _restore(folder: Path, given: Namespace) -> Iterator[_Sample]:
    with _group(folder) as peer:
        cluster, backup = peer.cluster, str(folder / "backup")
        _fill(peer, "T", given.messages, given.bytes)
        copy_s = _copy_s(peer)
        cluster.mqadmin("backupStore", "-c", str(cluster.nodes[0].conf), "-d", backup)
        for node in cluster.nodes:
            cluster.kill9(node)
            shutil.rmtree(node.folder / "store")
        for node in cluster.nodes:
            with usage({}) as restored:
                cluster.mqadmin("restoreStore", "-c", str(node.conf), "-d", backup)
        yield "restoreStore at one node, s; a copy", restored.seconds, copy_s
        for node in cluster.nodes:
            cluster.spawn(node)
        yield "from the start to the first send, s; a copy", _timed(peer.accepts), copy_s


def _cost_us(peer: ours.RemotingPeer, count: int, work: Callable[[], object]) -> float:
    """Return the servers' CPU time for each of so many messages."""
    with usage(peer.processes) as used:
        work()
    return sum(used.cpu_s.values()) / count * 1e6


def _consume(consumer: SimpleConsumer, calls: int, error: Exception | None = None) -> None:
    """Run so many calls of a handler, which raises the error at each first delivery."""

    async def handle(message: MessageExt) -> None:
        nonlocal calls
        if not (calls := calls - 1):
            is_over.set()
        if error is not None and not message.reconsume_times:
            raise error.with_traceback(None)

    async def run() -> None:
        async with consumer, asyncio.timeout(_TIMEOUT_S):
            running = asyncio.create_task(consumer.run(handle))
            await is_over.wait()
        await running

    is_over = asyncio.Event()
    asyncio.run(run())


def _failures(folder: Path, given: Namespace) -> Iterator[_Sample]:
    def cost_us(group: str, topic: str, count: int, error: Exception | None = None) -> float:
        consumer = SimpleConsumer(group, topic, peer.name_server, start="earliest")
        calls = count * (2 if isinstance(error, Retry) else 1)
        return _cost_us(peer, count, lambda: _consume(consumer, calls, error))

    async def replay() -> None:
        async with Admin(peer.name_server, timeout=60) as admin:
            assert await admin.replay_dead_letters("rejects") == _FAILING

    with _group(folder) as peer:
        _fill(peer, "Bad", _FAILING, given.bytes)
        with usage({}) as sent:
            _fill(peer, "Good", 10 * _FAILING, given.bytes)
        ack_us = cost_us("acks", "Good", 10 * _FAILING)
        yield "Reject, µs; an ack", cost_us("rejects", "Bad", _FAILING, Reject("no")), ack_us
        yield "Retry, µs; an ack", cost_us("retries", "Bad", _FAILING, Retry(delay=1)), ack_us
        with usage({}) as replayed:
            asyncio.run(replay())
        yield "replay of 4,000, s; send_many", replayed.seconds, sent.seconds / 10


def _filters(folder: Path, given: Namespace) -> Iterator[_Sample]:
    with _group(folder) as peer:
        count, where = given.messages // 5, peer.name_server
        _fill(peer, "T", count, given.bytes)
        by_sql = SimpleConsumer("sql", "T", where, sql="n = 7", start="earliest")
        by_tag = SimpleConsumer("tag", {"T": "wanted"}, where, start="earliest")
        sql_us = _cost_us(peer, count, lambda: _consume(by_sql, count // 100))
        tag_us = _cost_us(peer, count, lambda: _consume(by_tag, count // 100))
        yield "an SQL92 filter, µs; a tag filter", sql_us, tag_us


ROWS = {"replace": _replace, "restore": _restore, "failures": _failures, "filters": _filters}


def main() -> None:
    """Measure the rows, and print the medians."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--messages", type=int, default=2_000_000)
    parser.add_argument("--bytes", type=int, default=128, help="of each body")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nats-server", type=Path)
    given, samples = parser.parse_args(), defaultdict(list)
    logging.getLogger("ledgermq").setLevel(logging.ERROR)  # each Reject is a warning
    for row in given.rows * given.rounds:
        with tempfile.TemporaryDirectory() as folder:
            for name, *both in ROWS[row](Path(folder), given):
                samples[name].append(both)
    for name, pairs in samples.items():
        own, baseline = map(median, zip(*pairs, strict=True))
        ratios = [a / b for a, b in pairs]
        print(
            f"{name}: {own:.3g}; {baseline:.3g};"
            f" ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        )


if __name__ == "__main__":
    main()
