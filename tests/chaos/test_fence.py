"""Replaced stores return to real name servers and peers."""

import json
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ledgermq import sync
from ledgermq.remoting.bodies.route import COMMIT_INDEX, FENCED, LAST_INDEX
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records
from tests.chaos.caller import pull_request
from tests.chaos.history import Queue
from tests.support import wait_until
from tests.support.cluster import ROOT, Cluster, Node, ask

pytestmark = pytest.mark.chaos

TOPIC = "Orders"


def mqadmin(*words: object, code: int = 0) -> str:
    command = [sys.executable, "-m", "ledgermq.admin.mqadmin", *map(str, words)]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


def status(node: Node) -> dict[str, str]:
    try:
        reply = ask(node.address, request(RequestCode.GET_BROKER_RUNTIME_INFO))
    except OSError:
        return {}
    return dict(json.loads(reply.body)["table"])


def leader_of(cluster: Cluster) -> Node:
    leader: Node = wait_until(cluster.leader, 30, "a leader")
    return leader


def is_fenced(node: Node) -> bool:
    return FENCED in status(node)


def send(cluster: Cluster, key: str, **options: Any) -> None:
    with sync.Producer("shop", cluster.name_server) as producer:
        producer.send(TOPIC, key, keys=[key], **options)


def only_in(node: Node, cluster: Cluster, *words: str) -> list[dict[str, Any]]:
    shown = mqadmin("fencedMessages", "-n", cluster.name_server, "-c", node.conf, "--json", *words)
    return list(json.loads(shown))


def take_over(cluster: Cluster, survivor: Node) -> list[Node]:
    """Continue with one node and two new ones; return the others, which keep their files."""
    formers = [node for node in cluster.nodes if node is not survivor]
    kept = cluster.nodes.index(survivor)
    cluster.nodes, cluster.raft_ports = [survivor], [cluster.raft_ports[kept]]
    for name in ("n3", "n4"):
        cluster.add(name, start=False)
    survivor.options = ("--bootstrap",)
    for node in cluster.nodes:
        cluster.spawn(node)
    return formers


def test_majority_that_was_cut_off_is_fenced_and_its_messages_are_sent_again(
    tmp_path: Path,
) -> None:
    with Cluster(tmp_path) as cluster:
        send(cluster, "shared")
        survivor = next(node for node in cluster.nodes if node is not cluster.leader())
        end = int(status(leader_of(cluster))[LAST_INDEX])
        wait_until(lambda: int(status(survivor)[COMMIT_INDEX]) >= end, 30, "the follower's copy")
        cluster.terminate(survivor)
        send(cluster, "lost")
        send(cluster, "later", delay=3600)
        leader = leader_of(cluster)
        for node in cluster.nodes:
            node.send(signal.SIGSTOP)
        formers = take_over(cluster, survivor)
        try:
            wait_until(lambda: cluster.leader() is survivor, 60, "the survivor leads")
            for node in formers:
                node.send(signal.SIGCONT)
            for node in formers:
                wait_until(partial(is_fenced, node), 30, f"{node.name} is fenced")
            refusal = ask(leader.address, request(RequestCode.SEND_MESSAGE_V2))
            assert refusal.code == ResponseCode.SERVICE_NOT_AVAILABLE
            cluster.wait_ready()
            assert cluster.listed() == {node.address for node in cluster.nodes}
            advice = mqadmin("doctor", "-n", cluster.name_server, code=1)
            assert f"{leader.address} (fenced)" in advice
            assert survivor.address in advice

            assert [found["keys"] for found in only_in(leader, cluster)] == ["lost", "later"]
            assert "lost" not in stored(survivor)
            only_in(leader, cluster, "--resend")
            now = stored(survivor)
            assert (now.count("shared"), now.count("lost"), now.count("later")) == (1, 1, 0)
        finally:
            for node in formers:
                cluster.kill9(node)


def stored(node: Node) -> list[str]:
    """Return the bodies that a node has in the topic."""
    replies = [ask(node.address, pull_request(Queue(TOPIC, n), 0, 32)) for n in range(4)]
    found = [reply.body for reply in replies if reply.code == ResponseCode.SUCCESS]
    return [message.body.decode() for body in found for message in decode_records(body)]


def restore(cluster: Cluster, backup: Path, *flags: str) -> None:
    for node in cluster.nodes:
        cluster.write_conf(node)
        mqadmin("restoreStore", "-c", node.conf, "-d", backup, *flags)


@pytest.mark.parametrize("kind", ["copies", "--bootstrap", "backup"])
def test_rehearsal_at_the_name_server_of_the_living_group_is_refused(
    tmp_path: Path, kind: str
) -> None:
    with Cluster(tmp_path / "old") as old:
        send(old, "order")
        new = Cluster(tmp_path / "new", name_servers=0, extra_conf={"namesrvAddr": old.name_server})
        mqadmin("backupStore", "-c", leader_of(old).conf, "-d", tmp_path / "backup")
        if kind == "backup":
            restore(new, tmp_path / "backup")
        else:
            for original, copy in zip(old.nodes, new.nodes, strict=True):
                old.terminate(original)
                shutil.copytree(original.folder / "store", copy.folder / "store")
                old.restart(original)
        refused = new.nodes
        if kind == "--bootstrap":
            # Only the flag shows that this copy is no move.
            old.terminate(old.nodes[0])
            refused, new.nodes[0].options = new.nodes[:1], ("--bootstrap", "--force")
        wait_until(lambda: old.leader() not in (None, *[n for n in old.nodes if not n.alive]))
        try:
            for node in refused:
                new.spawn(node)
            for node in refused:
                assert node.wait(30) == 1
                assert "For a rehearsal, set another namesrvAddr" in node.log_tail()
        finally:
            new.stop()
        send(old, "again")
        assert old.listed() == {node.address for node in old.nodes if node.alive}


@pytest.mark.parametrize("fences", [False, True], ids=["a rehearsal", "a disaster"])
def test_restore_fences_the_old_stores_only_if_told_to(tmp_path: Path, fences: bool) -> None:
    with Cluster(tmp_path / "old") as old:
        send(old, "order")
        mqadmin("backupStore", "-c", leader_of(old).conf, "-d", tmp_path / "backup")
        new = Cluster(tmp_path / "new", name_servers=0, extra_conf={"namesrvAddr": old.name_server})
        try:
            restore(new, tmp_path / "backup", *["--fence-old"] * fences)
            # Silent nodes must not delay a recovery.
            for node in () if fences else old.nodes:
                node.send(signal.SIGSTOP)
            for node in new.nodes:
                new.spawn(node)
            addresses = {node.address for node in new.nodes}
            wait_until(lambda: old.listed() == addresses, 60, "routes to the restored nodes only")
            for node in old.nodes:
                node.send(signal.SIGCONT)
            for node in old.nodes if fences else ():
                wait_until(partial(is_fenced, node), 30, f"{node.name} is fenced")
        finally:
            new.stop()
        for node in old.nodes if fences else ():
            assert old.terminate(node) == 0
            old.spawn(node)
            wait_until(partial(is_fenced, node), 30, "the mark outlasts a restart")
            mqadmin("unfenceStore", "-c", node.conf)
            old.terminate(node)
            old.spawn(node)
        old.wait_ready()
        send(old, "again")
