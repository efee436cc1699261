"""The guides' drill: kill the leader under load, lose nothing, continue, and restart it."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.process.port_users import users_of
from tests.chaos.load import Load, load_loop, longest_gap_ms
from tests.chaos.reading import missing
from tests.support import wait_until
from tests.support.cluster import ROOT, Cluster, Node, ask
from tests.support.requests import topic_request

pytestmark = pytest.mark.chaos

TOPIC = "TopicTest"
SYNC = {"flushDiskType": "SYNC_FLUSH"}


def cluster_list(cluster: Cluster) -> dict[str, str]:
    """Return {address: BID}, as `mqadmin clusterList` prints them."""
    done = subprocess.run(
        [sys.executable, "-m", "ledgermq.admin.mqadmin", "clusterList", "-n", cluster.name_server],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )
    rows = [line.split() for line in done.stdout.splitlines() if line.startswith("RaftCluster")]
    return {row[3]: row[2] for row in rows}


def catch_up(cluster: Cluster, node: Node, load: Load) -> None:
    """Restart the killed node; check that it is a follower and has the earlier messages."""
    before = load.acked()
    cluster.restart(node)
    assert cluster_list(cluster)[node.address] in {"1", "2", "3"}
    wait_until(
        lambda: not missing(node.address, TOPIC, before[-200:]), 20, f"{node.name} caught up"
    )


def test_killed_leader(tmp_path: Path) -> None:
    """All acknowledged messages are kept, sends continue, and the killed node catches up."""
    with Cluster(tmp_path, extra_conf=SYNC) as cluster:
        with load_loop(cluster.name_server, tmp_path / "acked.jsonl") as load:
            load.wait_for_more(1000)
            leader = wait_until(cluster.leader, what="a leader")
            assert f"pid {leader.pid} (" in users_of(leader.port)
            killed_ms = time.time_ns() // 1_000_000
            cluster.kill9(leader)
            load.wait_for_more(2000)
            listed = wait_until(
                lambda: {b: a for a, b in cluster_list(cluster).items()}.get("0"), what="BID 0"
            )
            assert listed != leader.address
            catch_up(cluster, leader, load)
            load.stop()
        acked = load.acked()
        wait_until(
            lambda: not any(missing(n.address, TOPIC, acked) for n in cluster.nodes),
            20,
            "every acknowledged message at its queue and offset on every node",
        )
        print(f"\noutage {longest_gap_ms(acked, killed_ms)} ms, {len(acked)} acknowledged")


def test_sigterm_of_the_leader_hands_over(tmp_path: Path) -> None:
    """No send fails when the leader is stopped."""
    with Cluster(tmp_path, extra_conf=SYNC) as cluster:
        with load_loop(cluster.name_server, tmp_path / "acked.jsonl") as load:
            load.wait_for_more(1000)
            leader = wait_until(cluster.leader, what="a leader")
            stopped_ms = time.time_ns() // 1_000_000
            assert cluster.terminate(leader) == 0
            load.wait_for_more(1000)
            printed = load.stop()
        acked = load.acked()
        print(f"\nlongest gap {longest_gap_ms(acked, stopped_ms)} ms")
        assert printed.splitlines()[-1].endswith("failure 0"), printed
        others = [n for n in cluster.nodes if n is not leader]
        wait_until(
            lambda: not any(missing(n.address, TOPIC, acked) for n in others), 20, "all readable"
        )


def test_all_killed_at_once(tmp_path: Path) -> None:
    """After kill -9 of all brokers and their restart, all acknowledged messages are there."""
    with Cluster(tmp_path, extra_conf=SYNC) as cluster:
        with load_loop(cluster.name_server, tmp_path / "acked.jsonl") as load:
            load.wait_for_more(2000)
            for node in cluster.nodes:
                cluster.kill9(node)
            for node in cluster.nodes:
                cluster.spawn(node)
            load.wait_for_more(500)
            load.stop()
        acked = load.acked()
        wait_until(
            lambda: not any(missing(n.address, TOPIC, acked) for n in cluster.nodes),
            20,
            "all readable everywhere",
        )


def test_minority_does_not_acknowledge(tmp_path: Path) -> None:
    """One node of three acknowledges nothing; with a second one sends continue."""
    with Cluster(tmp_path, extra_conf=SYNC) as cluster:
        with load_loop(cluster.name_server, tmp_path / "acked.jsonl") as load:
            load.wait_for_more(500)
            leader = wait_until(cluster.leader, what="a leader")
            followers = [n for n in cluster.nodes if n is not leader]
            for node in followers:
                cluster.kill9(node)
            dead_ms = time.time_ns() // 1_000_000
            wait_until(lambda: cluster.leader() is None, 10, "the lone node to step down")
            cluster.spawn(followers[0])
            load.wait_for_more(500)
            load.stop()
        acked = load.acked()
        pause = longest_gap_ms(acked, dead_ms)
        assert pause > 500, f"sends were acknowledged without a majority (pause {pause} ms)"
        alive = [leader, followers[0]]
        wait_until(
            lambda: not any(missing(n.address, TOPIC, acked) for n in alive), 20, "all readable"
        )


def make_topic_and_kill(cluster: Cluster, topic: str, queues: int) -> None:
    """Create a topic, kill the leader at once, and restart it under another leader."""
    leader: Node = wait_until(cluster.leader, what="a leader")
    assert ask(leader.address, topic_request(topic, queues)).code == 0
    cluster.kill9(leader)
    wait_until(lambda: cluster.leader() not in (None, leader), what="another")
    cluster.restart(leader)


def test_a_topic_made_a_moment_before_the_kill_keeps_its_queues(tmp_path: Path) -> None:
    """Upstream saves topics periodically, so there such a topic loses queues or is missing."""
    made = {f"Made{number}": 8 for number in range(3)}
    with Cluster(tmp_path, extra_conf=SYNC) as cluster:
        for topic, queues in made.items():
            make_topic_and_kill(cluster, topic, queues)
        with sync.Producer("drill", cluster.name_server) as producer:
            for topic, queues in made.items():
                sent = [producer.send(topic, "in turn") for _ in range(queues)]
                assert sorted(r.queue.queue_id for r in sent) == list(range(queues))
