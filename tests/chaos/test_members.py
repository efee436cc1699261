"""Members of a group are added, removed and replaced while clients send."""

import asyncio
import json
import shutil
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ledgermq import Consumer, Producer
from tests.support import until
from tests.support.cluster import GROUP, Cluster, Node
from tests.support.hosts import Hosts, spread

pytestmark = pytest.mark.slow


@asynccontextmanager
async def loaded(cluster: Cluster) -> AsyncIterator[None]:
    """Send one message after the other: no send fails, and each message can be read."""
    sent: list[bytes] = []

    async def send(producer: Producer) -> None:
        while True:
            await producer.send("T", b"%d" % len(sent))
            sent.append(b"%d" % len(sent))

    async def read() -> None:
        missing = set(sent)
        async with Consumer("cg", "T", cluster.name_server, start="earliest") as consumer:
            async for message in consumer:
                missing.discard(message.body)
                if not missing:
                    return

    async with Producer("pg", cluster.name_server) as producer:
        sending = asyncio.create_task(send(producer))
        await until(lambda: sending.done() or len(sent) > 100, 30)
        yield
        count = len(sent)
        await until(lambda: sending.done() or len(sent) > count + 10, 30)
        sending.cancel()
        outcome = await asyncio.gather(sending, return_exceptions=True)
        assert isinstance(outcome[0], asyncio.CancelledError), outcome
    async with asyncio.timeout(60):
        await read()


async def change(cluster: Cluster, command: str, *args: str) -> set[str]:
    """Run a command of `mqadmin`; return the ids of the members afterwards."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "ledgermq.admin.mqadmin", command, "--json"),
        *("-n", cluster.name_server, "-b", GROUP, *args),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    async with asyncio.timeout(60):
        out, error = await process.communicate()
    assert process.returncode == 0, f"{error.decode()}\n{cluster.logs()}"
    answer: dict[str, Any] = json.loads(out)
    return {peer.partition("-")[0] for peer in answer["members"]}


def leader(cluster: Cluster) -> Node:
    found = cluster.leader()
    assert found is not None
    return found


def is_told(node: Node, reason: str, times: int = 1) -> bool:
    return (node.folder / "logs" / "broker.log").read_text().count(reason) >= times


async def test_dead_node_is_replaced_under_load(tmp_path: Path) -> None:
    """Once by another id and once by the same one, which is now on another machine."""
    with Cluster(tmp_path) as cluster:
        async with loaded(cluster):
            dead = leader(cluster)
            cluster.kill9(dead)
            _, peer = cluster.add("n3")
            members = await change(cluster, "replacePeer", "-i", dead.name, "-p", peer)
            assert members == {"n0", "n1", "n2", "n3"} - {dead.name}
            cluster.spawn(dead)
            await until(lambda: is_told(dead, "is not one of this group's other members"), 30)

            moved = next(n for n in cluster.nodes if n not in {dead, leader(cluster)})
            cluster.kill9(moved)
            new, peer = cluster.add(moved.name, start=False)
            replacing = asyncio.create_task(
                change(cluster, "replacePeer", "-i", moved.name, "-p", peer)
            )
            # The former machine is back before the new one is there.
            cluster.spawn(moved)
            await until(lambda: is_told(moved, f"another machine has replaced {moved.name}"), 30)
            cluster.spawn(new)
            assert await replacing == members
            cluster.restart(new)


async def test_group_grows_to_five_and_shrinks_to_three_under_load(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        async with loaded(cluster):
            for name in ("n3", "n4"):
                _, peer = cluster.add(name)
                members = await change(cluster, "addPeer", "-p", peer)
            assert members == {"n0", "n1", "n2", "n3", "n4"}
            for is_silent in (False, True):
                leaving = leader(cluster)
                if is_silent:
                    leaving = next(node for node in cluster.nodes if node.alive and node != leaving)
                    leaving.send(signal.SIGSTOP)
                members = await change(cluster, "removePeer", "-i", leaving.name)
                assert leaving.name not in members
                leaving.send(signal.SIGCONT)
                await until(lambda node=leaving: node.address not in cluster.listed(), 30)
                assert cluster.terminate(leaving) == 0


async def test_group_grows_from_one_and_loses_the_first_disk(tmp_path: Path) -> None:
    with Cluster(tmp_path, brokers=1) as cluster:
        (first,) = cluster.nodes
        _, peer = cluster.add("n1")
        with pytest.raises(AssertionError, match="dLegerPeers of n0 has too few nodes"):
            await change(cluster, "addPeer", "-p", peer)
        cluster.restart(first)  # with the longer dLegerPeers
        await until(cluster.leader, 30)
        async with loaded(cluster):
            await change(cluster, "addPeer", "-p", peer)
            await change(cluster, "addPeer", "-p", cluster.add("n2")[1])
            cluster.kill9(first)
        shutil.rmtree(first.folder / "store")
        others = cluster.nodes[1:]
        for node in others:
            node.send(signal.SIGSTOP)
        cluster.spawn(first)
        await until(lambda: is_told(first, "no votes from this node"), 60)
        assert not is_told(first, "role=LEADER term=1 ", times=2)
        for node in others:
            node.send(signal.SIGCONT)
        async with loaded(cluster):
            pass


async def test_node_returns_to_its_group_under_another_address(tmp_path: Path) -> None:
    """Its group has the old address in dLegerPeers, and finds it by its own connections."""
    with (
        Hosts("h0", "h1", "h2", "client") as hosts,
        hosts.inside("client"),
        spread(Cluster(tmp_path), hosts) as cluster,
    ):
        async with loaded(cluster):
            # The name server is on the first host.
            other, moved = (n for n in cluster.nodes if n is not leader(cluster))
            cluster.kill9(moved)
            hosts.set_address(hosts.name_of(moved), "10.77.0.99")
            moved.host = "10.77.0.99"
            cluster.restart(moved)
            cluster.kill9(other)
            # From here on no send succeeds without the node that has moved.
