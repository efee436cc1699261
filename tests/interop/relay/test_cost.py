"""The relay's memory and CPU time."""

import asyncio
import re
import sys
from pathlib import Path

import pytest

from ledgermq import Admin, Consumer, Producer
from ledgermq.base.net.open_files import raise_file_limit
from ledgermq.local.cluster.layout import RELAY, find_node
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.requests import heartbeat_request, pull_request, send_request

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]


def folder_of(cluster, name):
    return Path(f"/proc/{cluster.pid(find_node(cluster.settings, name))}")


def cpu_ns(cluster, *names):
    files = (file for name in names for file in folder_of(cluster, name).glob("task/*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in files)


async def test_2000_consumers_need_at_most_150_mb_also_through_a_failover(relayed):
    cluster, address = relayed
    raise_file_limit()
    async with Admin(address) as admin:
        await admin.create_topic("T", queues=2)
    clients = [RemotingClient() for _ in range(2000)]

    async def join(number):
        connection = await clients[number].connect(address)
        for command in (
            request(RequestCode.GET_ROUTEINFO_BY_TOPIC, {"topic": "T"}),
            heartbeat_request(f"client{number}", f"G{number // 10}", "T", pops=False),
        ):
            assert (await connection.request(command, 30_000)).code == 0
        connection.send(pull_request("T", 0, sys_flag=6, suspend_timeout_millis=60_000))

    try:
        for first in range(0, len(clients), 20):
            await asyncio.gather(*map(join, range(first, first + 20)))
        await asyncio.to_thread(cluster.kill_leader)
        sends = (client.request(address, send_request("T", b"x", 1), 30_000) for client in clients)
        assert {reply.code for reply in await asyncio.gather(*sends)} == {0}
        status = (folder_of(cluster, RELAY) / "status").read_text()
    finally:
        await asyncio.gather(*(client.close() for client in clients))
    peak_mb = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 / 1e6
    print(f"peak memory: {peak_mb:.0f} MB")
    assert peak_mb <= 150


@pytest.mark.parametrize(("times", "count"), [(1000, 1), (50, 1000)], ids=["single", "pipelined"])
async def test_relay_adds_at_most_a_fifth_to_the_cpu_time_of_brokers(relayed, times, count):
    cluster, address = relayed
    received = []

    async def handle(message):
        received.append(message.queue_offset)

    def used():
        return cpu_ns(cluster, RELAY), cpu_ns(cluster, "n0", "n1", "n2")

    async with Producer("p", address) as producer:
        await producer.send("T", "first")
        async with Consumer("c", "T", address, start="earliest") as consumer:
            running = asyncio.create_task(consumer.run(handle))
            await until(lambda: received)
            before = used()
            for turn in range(1, times + 1):
                await producer.send_many("T", [bytes(1024)] * count)
                await until(lambda turn=turn: len(received) > turn * count)
            relay, brokers = ((b - a) / times / count for a, b in zip(before, used(), strict=True))
        await running
    print(f"µs for each message: relay {relay / 1000:.1f}, brokers {brokers / 1000:.1f}")
    relay_us, limit_us = relay / 1000, brokers / 5000
    assert relay_us <= limit_us  # in this form, the runner of jobs recognises an exceeded time
