"""Cost of reading from the archive, and of its size.

One broker archives into a folder. It gets messages of 1 KiB for 64 queues in turn, in batches,
and removes its log files as soon as they are archived.
"""

import asyncio
import time
from pathlib import Path

from bench import proc
from bench.peers.ours import InstalledLauncher, settings
from ledgermq.remoting.bodies.route import ARCHIVE_REQUESTS, KVTable
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import decode_records
from ledgermq.remoting.message.batch import BatchItem, encode_batch
from tests.support import wait_until
from tests.support.cluster import Cluster, Node, ask
from tests.support.requests import pull_request, send_request, topic_request

from . import Point, cost

QUEUES, READ = 64, 1000
_BATCH = 25
_FILE_BYTES = 32 << 20
# Further messages for each queue. They fill a log file, so that the others leave the log.
_PADDING = 500


class _ShortHours(InstalledLauncher):
    """Starts brokers for which an hour of retention lasts 0.2 s; the keys take whole hours."""

    def argv(self, node: Node) -> list[str]:
        python, _, module, *options = super().argv(node)
        patch = "import ledgermq.broker.retention.cleaning.age_clock as r; r._HOUR_MS = 200"
        run = f"import runpy; runpy.run_module({module!r}, run_name='__main__')"
        return [python, "-c", f"{patch}; {run}", *options]


def measure(folder: Path, sizes: list[int]) -> list[Point]:
    """Grow one archive to each of these numbers of messages in a queue, and restart the broker."""
    conf = {
        "tieredStoreFilePath": str(folder / "archive"),
        "mappedFileSizeCommitLog": str(_FILE_BYTES),
        "fileReservedTime": "1",
        "tieredStoreFileReservedTime": "20000",
        "deleteWhen": ";".join(f"{hour:02d}" for hour in range(24)),
        "cleanResourceInterval": "200",
    }
    (folder / "archive").mkdir()
    launcher, points, sent = _ShortHours(), [], 0
    extra_conf = settings("ASYNC_FLUSH", conf)
    with Cluster(folder, brokers=1, extra_conf=extra_conf, launcher=launcher) as cluster:
        (node,) = cluster.nodes
        _checked(ask(node.address, topic_request("T", QUEUES)))
        for size in sizes:
            wanted = (size + _PADDING) * QUEUES
            asyncio.run(_send(node, wanted - sent))
            sent = wanted
            wait_until(lambda: len(_log_files(node)) == 1, 60.0, "the removal of the log files")
            points += _restart_and_read(cluster, node, size)
    return points


def _restart_and_read(cluster: Cluster, node: Node, size: int) -> list[Point]:
    cluster.terminate(node)
    cluster.restart(node)
    cluster.wait_ready()
    # A search by time needs the catalog, and no GET.
    fields = {"topic": "T", "queueId": "7", "timestamp": "0"}
    first = request(RequestCode.SEARCH_OFFSET_BY_TIMESTAMP, fields)
    assert _checked(ask(node.address, first)).ext["offset"] == "0"
    start_s, gets, begin_s = proc.cpu_s(node.pid), _gets(node), time.monotonic()
    offset, end = 0, min(READ, size)
    while offset < end:
        command = pull_request("T", offset, queue_id=7, max_msg_nums=min(32, end - offset))
        offset += len(decode_records(_checked(ask(node.address, command)).body))
    took_s = time.monotonic() - begin_s
    values = {
        "s of CPU time from the start to the first lookup": start_s,
        f"GETs for {end:,} old messages of one queue in {QUEUES}": _gets(node) - gets,
        "ms for these messages": took_s * 1000,
        "MB of the broker after that": proc.pss_bytes(node.pid) / 1e6,
    }
    at = f"{size * QUEUES:,} archived messages"
    return [Point(f"archive: {what}", at, size * QUEUES, value) for what, value in values.items()]


async def _send(node: Node, count: int) -> None:
    client, body = RemotingClient(), encode_batch([BatchItem(0, bytes(1024), b"")] * _BATCH)

    async def one(number: int) -> None:
        command = send_request("T", body, number % QUEUES, batch=True)
        _checked(await client.request(node.address, command, 60_000))

    try:
        await cost(node.pid, count // _BATCH, one)
    finally:
        await client.close()


def _log_files(node: Node) -> list[Path]:
    return list(node.folder.glob("**/dledger-*/data/0*"))


def _gets(node: Node) -> int:
    reply = _checked(ask(node.address, request(RequestCode.GET_BROKER_RUNTIME_INFO)))
    counts = KVTable.decode(reply.body).table[ARCHIVE_REQUESTS]
    return int(dict(pair.split(":") for pair in counts.split()).get("get", 0))


def _checked(reply: RemotingCommand) -> RemotingCommand:
    assert reply.code == 0, reply.remark
    return reply
