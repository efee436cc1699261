"""A large backlog outlasts heavy traffic and killed leaders, on ext4 with the default files.

It takes about 50 minutes, and 36 GiB in the temporary folder. `LEDGERMQ_DISK_DIVISOR=12` shrinks
the disks and the files.
"""

import asyncio
import os
import shutil
import time
from collections import defaultdict
from contextlib import ExitStack
from itertools import count

import pytest

from ledgermq import Admin, ClientError, Consumer, Producer, SimpleConsumer
from ledgermq.base.tasks import cancel_all
from tests.interop.conftest import java_client
from tests.interop.grpc_clients import grpc_client
from tests.support import until
from tests.support.cluster import Cluster
from tests.support.disks import large_disk

pytestmark = [pytest.mark.interop, pytest.mark.timeout(5400)]

DIVISOR = int(os.environ.get("LEDGERMQ_DISK_DIVISOR", "1"))
DISK_BYTES = (12 << 30) // DIVISOR
CONF = {"mappedFileSizeCommitLog": str((1 << 30) // DIVISOR)} if DIVISOR > 1 else {}
PADDING = b"\0" + os.urandom(50_000)
KEYS, QUEUES, SENDERS = 32, 4, 64
PER_KEY = int(0.4 * DISK_BYTES / len(PADDING) / KEYS)
GROUPS = "java", "grpc", "python"


async def store_backlog(producer):
    """Return the sends per second."""

    async def send(key):
        for number in range(PER_KEY):
            name = f"{key}-{number}"
            await producer.send("Orders", name.encode() + PADDING, key=str(key), keys=name)

    begun_s = time.monotonic()
    await asyncio.gather(*map(send, range(KEYS)))
    return KEYS * PER_KEY / (time.monotonic() - begun_s)


async def pass_through(cluster, producer, rate):
    """Send three times the disk, and kill the leader twice. Return the sends outside elections."""
    total, numbers, begun_s = 3 * DISK_BYTES // len(PADDING), count(), time.monotonic()
    sends, elections = [], []

    async def send():
        while (number := next(numbers)) < total:
            await asyncio.sleep(begun_s + number / rate - time.monotonic())
            sent_s, error = time.monotonic(), None
            try:
                await producer.send("Clicks", PADDING)
            except ClientError as e:
                error = e
            sends.append((sent_s, time.monotonic(), error))

    async def kill_leaders():
        for part in (1, 2):
            await until(lambda part=part: len(sends) > total * part / 3, 1500, "the next kill")
            leader, killed_s = await asyncio.to_thread(cluster.leader), time.monotonic()
            await asyncio.to_thread(cluster.kill9, leader)
            await producer.send("Clicks", PADDING, timeout=15)
            elections.append((killed_s, time.monotonic()))
            await asyncio.to_thread(cluster.restart, leader)

    await asyncio.gather(kill_leaders(), *(send() for _ in range(SENDERS)))
    print(f"{total / (time.monotonic() - begun_s):.0f} sends/s; wanted: {rate:.0f}")
    return [s for s in sends if not any(s[0] < end and begin < s[1] for begin, end in elections)]


async def is_in_order(names):
    """Wait until a list has the whole backlog; return whether each key came first in its order."""
    while (known := len(set(names()))) < KEYS * PER_KEY:
        await asyncio.sleep(10)
        await until(lambda known=known: len(set(names())) > known, 60, f"message {known}")
    numbers = defaultdict(list)
    for name in dict.fromkeys(names()):
        key, number = name.split("-")
        numbers[key].append(int(number))
    return list(numbers.values()) == [list(range(PER_KEY))] * KEYS


async def check_consumers(cluster, folder):
    received = []

    async def handle(message):
        assert message.body.endswith(PADDING)
        received.append(message.body.removesuffix(PADDING).decode())

    with (
        java_client("5.3.3", cluster, folder).session() as java,
        grpc_client("go", cluster.add_proxy().address, folder / "grpc") as grpc,
    ):
        java.begin("orderly,topic=Orders,group=java,refuses=no,bodies=no,seconds=1800")
        assert await is_in_order(lambda: [e["keys"] for e in java.report.of("received", "orderly")])
        for _ in range(QUEUES):  # each consumer waits for the commit of each ack
            grpc.begin("receive,topic=Orders,group=grpc")
        assert await is_in_order(lambda: [e["key"] for e in grpc.report.of("received", "receive")])
    async with Consumer("python", "Orders", cluster.name_server, ordered=True) as consumer:
        work = asyncio.create_task(consumer.run(handle))
        assert await is_in_order(lambda: received)
        await cancel_all(work)


async def test_a_backlog_outlasts_three_times_its_disk(jdk, tmp_path):
    if shutil.disk_usage(tmp_path).free < 3.2 * DISK_BYTES:
        pytest.skip(f"needs {3.2 * DISK_BYTES / 2**30:.0f} GiB in {tmp_path}")
    cluster = Cluster(tmp_path / "cluster", extra_conf=CONF)
    with ExitStack() as stack:
        for node in cluster.nodes:
            stack.enter_context(large_disk(node.folder / "store", DISK_BYTES))
        stack.enter_context(cluster)
        async with Admin(cluster.name_server) as admin:
            for topic in ("Orders", "Clicks"):
                await admin.create_topic(topic, queues=QUEUES)
        for group in GROUPS:
            async with SimpleConsumer(group, "Orders", cluster.name_server, start="earliest"):
                pass
        cluster.mqadmin(
            "updateSubGroup", "-b", cluster.leader().address, "-g", "grpc", "-o", "true"
        )

        async with (
            Producer("shop", cluster.name_server, timeout=30, compress=False) as producer,
            Consumer("clicks", "Clicks", cluster.name_server) as consumer,
        ):
            highest_rate = await store_backlog(producer)
            work = asyncio.create_task(consumer.run(lambda _message: asyncio.sleep(0)))
            sends = await pass_through(cluster, producer, highest_rate / 3)
            await cancel_all(work)
        slowest_s = max(ended_s - sent_s for sent_s, ended_s, _ in sends)
        print(f"the slowest of {len(sends)} sends took {slowest_s:.2f} s")
        assert [error for *_, error in sends if error][:3] == []
        await check_consumers(cluster, tmp_path)
        assert slowest_s < 3
