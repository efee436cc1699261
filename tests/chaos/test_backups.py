"""Backups of brokers under load, and restores after their stores are lost."""

import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from ledgermq import sync
from tests.chaos.load import Acked, load_loop
from tests.chaos.reading import missing
from tests.support import wait_until
from tests.support.cluster import ROOT, Cluster, Node
from tests.support.masters import Masters

pytestmark = pytest.mark.chaos

TOPIC = "TopicTest"
# Small files, so that a backup has several.
CONF = {"mappedFileSizeCommitLog": str(256 << 10), "maxMessageSize": "65536"}


def mqadmin(command: str, node: Node, folder: Path) -> None:
    """Run a command on a broker's files as a process."""
    words = [sys.executable, "-m", "ledgermq.admin.mqadmin", command]
    words += ["-c", str(node.conf), "-d", str(folder)]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr


def one_master(folder: Path) -> Cluster:
    return Masters(folder, ["broker-a"], extra_conf=CONF)


def three_nodes(folder: Path) -> Cluster:
    return Cluster(folder, extra_conf=CONF)


def is_whole(node: Node, acked: list[Acked]) -> bool:
    return not missing(node.address, TOPIC, acked)


@pytest.mark.parametrize("make", [one_master, three_nodes])
def test_all_stores_are_lost(tmp_path: Path, make: Callable[[Path], Cluster]) -> None:
    """Messages acknowledged before the backup are at their offsets on all nodes; sends continue."""
    with make(tmp_path / "cluster") as cluster:
        with load_loop(cluster.name_server, tmp_path / "acked.jsonl") as load:
            load.wait_for_more(2000)
            acked = load.acked()
            mqadmin("backupStore", cluster.leader() or cluster.nodes[0], tmp_path / "backup")
            load.wait_for_more(100)
        for node in cluster.nodes:
            cluster.kill9(node)
            shutil.rmtree(node.folder / "store")
            mqadmin("restoreStore", node, tmp_path / "backup")
        for node in cluster.nodes:
            cluster.spawn(node)
        cluster.wait_ready()
        for node in cluster.nodes:
            wait_until(partial(is_whole, node, acked), 20, "all messages")
        with sync.Producer("after", cluster.name_server) as producer:
            producer.send(TOPIC, "new")


def test_one_store_is_lost(tmp_path: Path) -> None:
    """A node that starts from an old backup gets from the leader what came later."""
    with three_nodes(tmp_path / "cluster") as cluster:
        lost = next(node for node in cluster.nodes if node is not cluster.leader())
        with load_loop(cluster.name_server, tmp_path / "acked.jsonl") as load:
            load.wait_for_more(500)
            mqadmin("backupStore", lost, tmp_path / "backup")
            load.wait_for_more(500)
            cluster.kill9(lost)
            shutil.rmtree(lost.folder / "store")
            mqadmin("restoreStore", lost, tmp_path / "backup")
            cluster.spawn(lost)
            load.wait_for_more(500)
        cluster.wait_ready()
        wait_until(partial(is_whole, lost, load.acked()), 30, "all messages")


def test_an_old_copy_of_a_store_elects_no_leader(tmp_path: Path) -> None:
    """Only the leader and the original of the copy have the last messages."""
    with three_nodes(tmp_path / "cluster") as cluster:
        leader = cluster.leader()
        assert leader is not None
        copied, behind = (node for node in cluster.nodes if node is not leader)
        cluster.kill9(copied)
        shutil.copytree(copied.folder / "store", tmp_path / "copy")
        cluster.spawn(copied)
        cluster.wait_ready()
        cluster.kill9(behind)
        with load_loop(cluster.name_server, tmp_path / "acked.jsonl") as load:
            load.wait_for_more(20)
        cluster.kill9(leader)
        cluster.kill9(copied)
        shutil.rmtree(copied.folder / "store")
        shutil.copytree(tmp_path / "copy", copied.folder / "store")
        cluster.spawn(copied)
        cluster.spawn(behind)
        with pytest.raises(AssertionError, match="a leader did not come true"):
            wait_until(cluster.leader, 6, "a leader")
        cluster.spawn(leader)
        cluster.wait_ready()
        wait_until(partial(is_whole, copied, load.acked()), 30, "all messages")
