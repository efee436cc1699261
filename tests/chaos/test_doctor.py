"""`mqadmin doctor` on a cluster with faults: findings appear, and disappear after the repair."""

import asyncio
import json
import os
import re
import shlex
import shutil
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ledgermq import Consumer, sync
from ledgermq.admin.mqadmin import cli
from tests.chaos.field import LAYOUT, WRAP
from tests.support import wait_until
from tests.support.cluster import GROUP, ROOT, Cluster, Node, PythonLauncher
from tests.support.disks import small_disk
from tests.support.masters import Masters

pytestmark = pytest.mark.chaos

Finding = dict[str, str]


def typed(line: str) -> None:
    """Run a command that a finding names."""
    program, *words = shlex.split(line)
    assert program == "mqadmin"
    done = CliRunner().invoke(cli, words)
    assert done.exit_code == 0, f"{line}\n{done.output}"


def doctor(cluster: Cluster, *options: str) -> list[Finding]:
    words = ["doctor", "-n", cluster.name_server, "--json", *options]
    done = CliRunner().invoke(cli, words)
    found: list[Finding] = json.loads(done.stdout)
    assert done.exit_code == bool(found)
    return found


def wait_for(cluster: Cluster, *problems: str, options: tuple[str, ...] = ()) -> list[Finding]:
    """Wait until these are the findings; return them."""

    def is_so() -> bool:
        found[:] = doctor(cluster, *options)
        return [f["problem"] for f in found] == list(problems)

    found: list[Finding] = []
    try:
        wait_until(is_so, 60, "the findings")
    except AssertionError as e:
        raise AssertionError(f"{found}\ninstead of {problems}") from e
    return found


# --- a group --------------------------------------------------------------------------------------


class MachineLauncher(PythonLauncher):
    """Starts brokers whose clock and disk can have faults."""

    def env(self, node: Node) -> dict[str, str]:
        machine = node.folder / "machine"
        if not machine.exists():
            machine.write_bytes(LAYOUT.pack(0, 0))
        path = f"{WRAP}{os.pathsep}{ROOT}"
        return super().env(node) | {"PYTHONPATH": path, "CHAOS_MACHINE": str(machine)}


@contextmanager
def with_machine(node: Node, *, clock_ms: int = 0, sync_ms: int = 0) -> Iterator[None]:
    """Set the clock error of a broker, and the time that a sync takes longer."""
    # In place, because the process has mapped the file.
    with (node.folder / "machine").open("r+b", buffering=0) as machine:
        machine.write(LAYOUT.pack(clock_ms, sync_ms))
        yield
        machine.seek(0)
        machine.write(LAYOUT.pack(0, 0))


@contextmanager
def killed(cluster: Cluster, *nodes: Node) -> Iterator[None]:
    for node in nodes:
        cluster.kill9(node)
    yield
    for node in nodes:
        cluster.spawn(node)


@contextmanager
def far_behind(cluster: Cluster, follower: Node) -> Iterator[None]:
    """Write 80 MiB while a follower syncs slowly."""
    with with_machine(follower, sync_ms=10_000):
        with sync.Producer("P", cluster.name_server, compress=False) as producer:
            for _ in range(80):
                producer.send("Large", os.urandom(1 << 20))
        yield


@contextmanager
def full_disk(cluster: Cluster, node: Node) -> Iterator[None]:
    """Restart a broker on a small disk, which another file fills."""
    store = node.folder / "store"
    cluster.kill9(node)
    shutil.rmtree(store)  # it cannot return: the group fences it once the small one has caught up
    with small_disk(store, 500 << 20):
        (store / "ballast").write_bytes(bytes(400 << 20))
        cluster.spawn(node)
        yield
        cluster.kill9(node)
    cluster.spawn(node)


def test_a_group(tmp_path: Path) -> None:
    conf = {"flushDiskType": "SYNC_FLUSH", "cleanResourceInterval": "500"}
    cluster = Cluster(tmp_path, launcher=MachineLauncher(), extra_conf=conf)
    first, second, last = cluster.nodes
    faults: list[tuple[Callable[[], AbstractContextManager[None]], str, str]] = []
    try:
        for node in (*cluster.name_servers, first, second):
            cluster.spawn(node)
        [finding] = wait_for(cluster, f"the group {GROUP} has no leader")
        assert finding["evidence"].startswith("waits for n2 at ")
        cluster.spawn(last)
        cluster.wait_ready()
        wait_for(cluster)
        leader = cluster.leader()
        assert leader is not None
        one, other = (node for node in cluster.nodes if node is not leader)
        faults = [
            (lambda: with_machine(one, clock_ms=60_000),
             f"the clock of the broker {one.address} differs from this machine's", r"\+\d\d s"),
            (lambda: far_behind(cluster, one),
             f"the follower {one.address} of {GROUP} is behind", r"\d{8} bytes behind the leader"),
            (lambda: full_disk(cluster, one),
             f"the disk of the broker {one.address} is full, so it refuses sends", r"\d% full"),
            (lambda: killed(cluster, one), f"the group {GROUP} lacks nodes", one.name),
            (lambda: killed(cluster, one, leader), f"the group {GROUP} has no leader", "."),
        ]  # fmt: skip
        for fault, problem, evidence in faults:
            with fault():
                [finding] = wait_for(cluster, problem)
                assert re.search(evidence, finding["evidence"])
            cluster.wait_ready()
            wait_for(cluster)
        assert other.alive
    finally:
        cluster.stop()


# --- addresses ------------------------------------------------------------------------------------


@contextmanager
def forwarded(host: str, port: int) -> Iterator[None]:
    """Forward one port of a host to this machine, as for a container."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with source, target:
            try:
                while data := source.recv(65_536):
                    target.sendall(data)
                target.shutdown(socket.SHUT_WR)
            except OSError:
                return

    def serve() -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            server = socket.create_connection(("127.0.0.1", port))
            for pair in ((client, server), (server.dup(), client.dup())):
                threading.Thread(target=copy, args=pair, daemon=True).start()

    with socket.create_server((host, port)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield
        listener.shutdown(socket.SHUT_RDWR)


def test_addresses(tmp_path: Path) -> None:
    """A broker as in a container that announces an address, and one name server without it."""
    cluster = Masters(
        tmp_path, ["broker-a"], name_servers=2, extra_conf={"bindAddress": "127.0.0.1"}
    )
    broker, (known, forgotten) = cluster.nodes[0], cluster.name_servers
    broker.host = "127.0.0.2"
    missing = f"the name server {forgotten.address} does not know all brokers"
    with ExitStack() as ports:
        ports.callback(cluster.stop)
        for node in (known, forgotten):
            cluster.spawn(node)
        wait_for(cluster, "no broker is registered")
        broker.options = ("-n", known.address)
        cluster.spawn(broker)
        wait_for(cluster, missing, f"the broker address {broker.address} cannot be reached")
        ports.enter_context(forwarded(broker.host, broker.port))
        wait_for(cluster, missing, f"the VIP port of the broker {broker.address} cannot be reached")
        ports.enter_context(forwarded(broker.host, broker.port - 2))
        wait_for(cluster, missing)
        cluster.terminate(broker)
        broker.options = ("-n", cluster.name_server)
        cluster.spawn(broker)
        wait_for(cluster)


# --- topics and consumers -------------------------------------------------------------------------


def test_topics_and_consumers(tmp_path: Path) -> None:
    with Cluster(tmp_path, brokers=1, extra_conf={"consumerStuckTimeMs": "4500"}) as cluster:
        where, orders = f"-n {cluster.name_server}", ("-t", "Orders")
        changes: list[tuple[str, str, int]] = [
            ("", "the topic Orders does not exist", 0),
            (f"updateTopicPerm -c RaftCluster -t Orders -p 4 {where}",
             f"producers may not use the topic Orders on {GROUP}", 0),
            (f"updateTopicPerm -c RaftCluster -t Orders -p 2 {where}",
             f"consumers may not use the topic Orders on {GROUP}", 0),
            (f"wipeWritePerm -b {GROUP} {where}", "the cluster RaftCluster takes no messages", 0),
        ]  # fmt: skip
        for change, problem, repair in changes:
            if change:
                typed(f"mqadmin {change}")
            [finding] = wait_for(cluster, problem, options=orders)
            typed(finding["repair"].split(", or ")[repair])
            wait_for(cluster, options=orders)
        typed(f"mqadmin updateTopic -c RaftCluster -t Returns {where}")
        asyncio.run(two_subscriptions(cluster))


async def two_subscriptions(cluster: Cluster) -> None:
    """Consumers of one group read other topics, so half of the queues have no consumer."""

    def member(topic: str) -> Any:
        return Consumer("stock", topic, cluster.name_server)

    async with member("Orders"), member("Returns"):
        found = await asyncio.to_thread(
            wait_for,
            cluster,
            "the consumers of the group stock subscribe differently",
            "the group stock does not read all queues of Orders",
            "the group stock does not read all queues of Returns",
        )
        assert re.search(r"reads Orders \(\*\); .* reads Returns \(\*\)", found[0]["evidence"])
        await asyncio.to_thread(typed, found[1]["repair"].partition(": ")[2])
