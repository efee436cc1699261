"""Power cuts under load and during recovery, on a real kernel and real file systems.

A group of three and a master have SYNC_FLUSH. A master with ASYNC_FLUSH is the control: its losses
prove that a cut drops what was not flushed. Each broker has a disk of its own.
"""

import asyncio
import itertools
import os
import random
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from ledgermq import Admin, LedgerMQError, Producer, Reader, SendStatus, SimpleConsumer
from ledgermq.base.tasks import cancel_all
from ledgermq.tooling.ready import _broker_trouble
from ledgermq.tooling.servers import NameServer
from tests.drill.guest import disks, needs
from tests.drill.guest.machine import ADDRESS, PATIENCE_S
from tests.support import podman, until, wait_until

pytestmark = needs("mkfs.xfs")

NODES = {"n0": 10911, "n1": 10921, "n2": 10931, "master": 10941, "control": 10951}
# The sends of each cluster before a cut, and the syncs at which the following recoveries are cut.
CUTS = (1, ()), (400, (3,))
# Small files, so that cuts meet new ones.
SETTINGS = f"""brokerIP1={ADDRESS} mappedFileSizeCommitLog=262144 maxMessageSize=131072
    mappedFileSizeConsumeQueue=6000 maxHashSlotNum=500 maxIndexNum=2000
    autoCreateTopicEnable=false bindAddress=0.0.0.0"""
GROUP = """brokerClusterName=of-group enableDLegerCommitLog=true dLegerGroup=RaftNode00
    electionTimeoutMinMs=2000 electionTimeoutMaxMs=3000
    dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913"""
INVISIBLE_S = 20


class Confirmed:
    """The load on one cluster, and what that cluster has confirmed. Its topic has its name."""

    def __init__(self, name):
        self.name, self._numbers = name, itertools.count()
        self.sent, self.delayed, self.received = {}, set(), set()
        self.acked, self.undone, self.missing = set(), set(), set()

    def _body(self):
        dice = random.Random(next(self._numbers))
        return dice.randbytes(dice.choice((20, 200, 1000, 3500)))

    async def send(self):
        async def batch(size):
            bodies = [self._body() for _ in range(size)]
            for body, result in zip(
                bodies, await sender.send_batch(self.name, bodies), strict=True
            ):
                if result.status == SendStatus.SEND_OK:
                    self.sent[body] = result.queue.queue_id, result.queue_offset

        async def delay():
            result = await sender.send(self.name, body := self._body(), delay=3)
            if result.status == SendStatus.SEND_OK:
                self.delayed.add(body)

        if not self.sent:
            async with Admin(timeout=60) as admin:
                await admin.create_topic(self.name, queues=4, cluster=f"of-{self.name}")
        async with Producer("shop", timeout=60) as sender:
            await asyncio.gather(repeat(delay), *(repeat(batch, size) for size in (1, 1, 1, 10)))

    async def consume(self):
        acked_before_cut = set(self.acked)

        async def receive():
            began_s = time.monotonic()
            if messages := await consumer.receive(timeout=1, invisible=INVISIBLE_S):
                bodies = {bytes(message.body) for message in messages}
                self.received |= bodies
                self.undone |= bodies & acked_before_cut
                await consumer.ack(*messages)
                if time.monotonic() - began_s < INVISIBLE_S:
                    self.acked |= bodies

        await until(lambda: self.sent, PATIENCE_S)
        async with SimpleConsumer(self.name, self.name, start="earliest", timeout=60) as consumer:
            await asyncio.gather(repeat(receive), repeat(receive))

    async def read(self):
        found = {}
        async with Reader(timeout=60) as reader:
            for queue in await reader.queues(self.name):
                offset = 0
                while (pulled := await reader.read(queue, offset, max=512)).messages:
                    offset = pulled.next_offset
                    found |= {(queue.queue_id, m.queue_offset): m.body for m in pulled.messages}
        self.missing |= {body for body, place in self.sent.items() if found.get(place) != body}

    def is_delivered(self):
        return self.sent.keys() | self.delayed <= self.received

    def __str__(self):
        kinds = "sent", "missing", "delayed", "acked", "undone"
        return f"{self.name}: " + ", ".join(f"{len(getattr(self, kind))} {kind}" for kind in kinds)


async def repeat(call, *arguments):
    while True:
        with suppress(LedgerMQError):
            await call(*arguments)
        await asyncio.sleep(0.02)


@contextmanager
def powered(guest, drives, folder, syncs=0):
    """Start a name server outside, and the brokers from the image's files; then cut the power."""
    guest.boot(*drives)
    guest.run("mount -r /dev/vdb /mnt; for d in dev proc run; do mount --bind /$d /mnt/$d; done")
    for (node, port), letter in zip(NODES.items(), "cdefg", strict=True):
        own = f"{GROUP} dLegerSelfId={node}"
        if not node.startswith("n"):
            own = f"brokerClusterName=of-{node} brokerName=broker-{node}"
        keys = f"""{SETTINGS} {own} listenPort={port} storePathRootDir=/run/disks/{node}/store
            namesrvAddr={guest.outside}:9876 flushDiskType={"A" * (node == "control")}SYNC_FLUSH"""
        guest.write(f"/run/{node}.conf", "\n".join(keys.split()))
        guest.run(f"mount --mkdir /dev/vd{letter} /mnt/run/disks/{node}")
    guest.write("/run/brokers.py", Path(__file__).with_name("brokers.py").read_text())
    env = os.environ | {"HOME": str(folder), "BIND_ADDRESS": "0.0.0.0"}
    with subprocess.Popen([sys.executable, "-m", "ledgermq.namesrv"], env=env) as name_server:
        try:
            python = "chroot /mnt /opt/ledgermq/bin/python"
            guest.spawn("brokers", f"{python} /run/brokers.py {syncs} {' '.join(NODES)}")
            if syncs:
                guest.until(" && ".join(f"test -s /run/{node}.frozen" for node in NODES))
                print(places := guest.run("cat /run/*.frozen"))
                assert "a sync of" in places
            else:
                wait_until_ready(guest, folder)
            yield
        finally:
            guest.cut_power()
            name_server.kill()


def wait_until_ready(guest, folder):
    def are_ready():
        troubles = (
            _broker_trouble(f"{ADDRESS}:{p}", NameServer, alive=False) for p in NODES.values()
        )
        return not any(troubles) or time.sleep(2)

    try:
        wait_until(are_ready, PATIENCE_S, "ready brokers")
    finally:
        with (folder / "brokers.log").open("a") as file:
            file.write(guest.run("grep '' /run/brokers.log /run/*/broker.log"))


async def cut_when(guest, condition, loads):
    tasks = [asyncio.create_task(load) for load in loads]
    await until(lambda: condition() or any(task.done() for task in tasks), PATIENCE_S)
    assert [task.result() for task in tasks if task.done()] == []
    guest.cut_power()
    await cancel_all(*tasks)


@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
async def test_nothing_confirmed_is_lost(guest, tmp_path, monkeypatch, file_system):
    monkeypatch.setenv("NAMESRV_ADDR", f"{guest.outside}:9876")
    with disks.files_of(podman.IMAGE) as root:
        drives = [disks.with_files(tmp_path / "image.raw", root)]
    drives += [disks.empty(tmp_path / node, file_system) for node in NODES]
    *safe, control = clusters = [Confirmed(name) for name in ("group", "master", "control")]
    for sends, recoveries in CUTS:
        goals = {one: len(one.sent) + sends for one in clusters}
        with powered(guest, drives, tmp_path):
            loads = [load() for one in clusters for load in (one.send, one.consume)]
            await cut_when(guest, lambda g=goals: all(len(c.sent) >= g[c] for c in g), loads)
        for syncs in recoveries:
            with powered(guest, drives, tmp_path, syncs):
                pass
    with powered(guest, drives, tmp_path):
        await asyncio.gather(*(one.read() for one in clusters))
        assert not any(one.missing for one in safe), list(map(str, safe))
        # A message whose ack was lost returns when it is visible again.
        visible = asyncio.create_task(asyncio.to_thread(guest.run, f"sleep {INVISIBLE_S + 5}"))
        loads = [one.consume() for one in safe]
        await cut_when(guest, lambda: visible.done() and all(c.is_delivered() for c in safe), loads)
    print(*clusters, sep="\n")
    assert all(one.acked and one.delayed and not one.undone for one in safe)
    assert control.missing, "the cuts have dropped no unflushed data"
