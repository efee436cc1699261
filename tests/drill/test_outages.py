"""Clients and mqproxy survive any outage of brokers and name servers.

Every call ends by its deadline, no event loop is blocked, everything works again afterwards, and
every consumer receives all acknowledged messages. `busy_program.py` has the calls.
"""

import random
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from typing import NamedTuple

import msgspec
import pytest

from ledgermq import sync
from tests.support import wait_until
from tests.support.cluster import ROOT, Cluster

from .busy_program import Report

pytestmark = pytest.mark.slow

CONF = {
    "flushDiskType": "SYNC_FLUSH",
    "transactionTimeOut": "1000",
    "transactionCheckInterval": "1000",
    "transactionCheckMax": "1000",
}
RECOVERY_S = 60
SIGNALS = (signal.SIGKILL, signal.SIGKILL, signal.SIGSTOP, signal.SIGSTOP, signal.SIGTERM)


class Outage(NamedTuple):
    """Some servers get a signal; the brokers among them include the leader."""

    how: signal.Signals
    brokers: int
    name_servers: int
    seconds: float


class Scene:
    """A cluster with mqproxy, and the program that uses them."""

    def __init__(self, cluster, program, report):
        self._cluster = cluster
        self._program = program
        self._report = report

    def report(self):
        """Return the program's report; fail if it has a fault."""
        assert self._program.poll() is None, "the program has ended"
        wait_until(self._report.exists)
        report = msgspec.json.decode(self._report.read_bytes(), type=Report)
        if report.faults:
            pytest.fail("\n".join(report.faults[:20]))
        return report

    def wait_until_all_works(self):
        since = time.monotonic()
        while True:
            report = self.report()
            failing = [name for name, at in report.works_since.items() if at <= since]
            if "loop" in report.works_since and not failing:
                return
            errors = {name: report.last_errors.get(name) for name in failing}
            assert time.monotonic() < since + RECOVERY_S, f"these do not work: {errors}"
            time.sleep(0.1)

    def suffer(self, outage):
        cluster = self._cluster
        leader = wait_until(cluster.leader)
        brokers = sorted(cluster.nodes, key=lambda node: node is not leader)
        victims = cluster.name_servers[: outage.name_servers] + brokers[: outage.brokers]
        is_pause = outage.how == signal.SIGSTOP
        print(outage)
        for node in victims:
            (node.send if is_pause else node.end)(outage.how)
        time.sleep(outage.seconds)
        for node in victims:
            if is_pause:
                node.send(signal.SIGCONT)
            else:
                node.wait(0)
                cluster.spawn(node)
        self.report()


@contextmanager
def scene(folder, seed, *, brokers, name_servers):
    conf = CONF if brokers > 1 else CONF | {"enableDLegerCommitLog": "false"}
    cluster = Cluster(folder, brokers=brokers, name_servers=name_servers, extra_conf=conf)
    cluster.start()
    try:
        with sync.Admin(cluster.name_server, timeout=30) as admin:
            for topic in ("T_asyncio", "T_sync", "T_grpc", "Q_asyncio", "Q_sync"):
                admin.create_topic(topic, queues=2)
            admin.create_group("grpc", max_retries=1000)
            admin.reset("grpc", "T_grpc", "earliest")
        proxy = cluster.add_proxy(minInvisibleTimeMillsForRecv="1000")
        report = folder / "report.json"
        arguments = map(str, (cluster.name_server, proxy.port, seed, report))
        command = [sys.executable, "-m", "tests.drill.busy_program", *arguments]
        with subprocess.Popen(command, cwd=ROOT) as program:
            try:
                made = Scene(cluster, program, report)
                made.wait_until_all_works()
                yield made
                made.wait_until_all_works()
            finally:
                program.kill()
    finally:
        cluster.stop(grace_s=0)


def test_clients_survive_the_death_of_all_servers(tmp_path):
    with scene(tmp_path, 0, brokers=1, name_servers=1) as running:
        running.suffer(Outage(signal.SIGKILL, brokers=1, name_servers=1, seconds=6))


@pytest.mark.parametrize("seed", range(1, 7))
def test_clients_survive_random_outages(tmp_path, seed):
    rng = random.Random(seed)
    brokers = 3 if seed % 3 else 1
    with scene(tmp_path, seed, brokers=brokers, name_servers=2) as running:
        for _ in range(4):
            down = rng.choice([(b, n) for b in range(brokers + 1) for n in range(3) if b or n])
            running.suffer(Outage(rng.choice(SIGNALS), *down, rng.choice((0.3, 2, 7))))
            if rng.random() < 0.5:  # else the next outage hits the recovery
                running.wait_until_all_works()
