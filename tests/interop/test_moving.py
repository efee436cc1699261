"""A Java group of three moves to ledgermq with `ledgermq move`, while official clients use it."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ledgermq.remoting.bodies.group import ConsumerOffsetTable
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.drill.keyed_load import KeyedLoad
from tests.interop.conftest import java_client
from tests.interop.java_client import Session
from tests.interop.java_peer import java_group
from tests.support import wait_until
from tests.support.cluster import ROOT, Cluster, ask

# Eight servers and a client start on what may be a busy machine.
pytestmark = [pytest.mark.interop, pytest.mark.timeout(1500)]

OLD, NEW = "RaftNode00", "RaftNode01"
TOPIC = "Payments"
# A producer on a busy machine needs more than the usual 3 s for its first messages.
LOOP = f"loop,topic={TOPIC},threads=2,pause=20,timeout=20000"
TRANSACT = f"transact,topic={TOPIC},group=shop,timeout=20000"


def run(program: str, *words: str) -> str:
    """Run a command of ledgermq, which must succeed; return its output."""
    module = {"mqadmin": "ledgermq.admin.mqadmin", "ledgermq": "ledgermq"}[program]
    done = subprocess.run(
        [sys.executable, "-m", module, *words],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert done.returncode == 0, f"{program} {words}:\n{done.stdout}{done.stderr}"
    return done.stdout


@pytest.fixture
def java(jdk: None, tmp_path: Path) -> Iterator[Cluster]:
    """The Java group with one name server."""
    with java_group(tmp_path / "java") as cluster:
        yield cluster


@pytest.fixture
def ours(java: Cluster, tmp_path: Path) -> Iterator[Cluster]:
    """A group of ledgermq that is registered at the name servers of both sides."""
    cluster = Cluster(tmp_path / "ours", extra_conf={"brokerName": NEW, "dLegerGroup": NEW})
    cluster._extra_conf["namesrvAddr"] = f"{java.name_server};{cluster.name_server}"
    with cluster:
        run("mqadmin", "updateNamesrvConfig", "-n", cluster.name_server,
            "-k", "writeAliasEnable", "-v", "false")  # fmt: skip
        wait_until(lambda: 0 in java.broker_ids(NEW), what=f"{NEW} at the Java name server")
        yield cluster


def bodies(file: Path) -> set[str]:
    """The messages in a file of the driver."""
    text = file.read_text("utf-8") if file.exists() else ""
    return {line.partition("\t")[0] for line in text.splitlines()}


def failed(session: Session, label: str) -> int:
    return sum(event["failed"] for event in session.report.of("second", label))


def test_a_group_moves_online(java: Cluster, ours: Cluster, tmp_path: Path) -> None:
    both = ("-n", f"{java.name_server};{ours.name_server}")
    run("mqadmin", "updateTopic", "-n", java.name_server, "-c", "RaftCluster", "-t", TOPIC)
    assert f"drain -n {java.name_server}" not in run("ledgermq", "move", "look", *both)
    sent, read = tmp_path / "sent", tmp_path / "read"
    with java_client("4.9.5", java, tmp_path).session() as session:
        session.begin(f"consume,topic={TOPIC},group=stock,count=0,file={read}")
        session.begin(f"{LOOP},poll=1000,file={sent}")
        session.begin(f"{TRANSACT},count=1")
        wait_until(lambda: len(bodies(read)) > 20, what="messages through the Java group")

        dead = "-n", java.name_server, "-t", "%DLQ%stock"
        # Older releases of RocketMQ create this topic without the permission to read it.
        run("mqadmin", "updateTopic", *dead, "-b", OLD, "-r", "1", "-w", "1", "-p", "2")
        wait_until(lambda: java.route("%DLQ%stock"), what="the route of the dead letters")
        run("mqadmin", "sendMessage", *dead, "-p", "no postage")
        run("ledgermq", "move", "copy", *both, "--pause", "5")
        assert "may stop now" in run("ledgermq", "move", "drain", *both, "-b", OLD, "--watch")
        assert "no postage" in run("mqadmin", "printMsg", "-n", ours.name_server, *dead[2:])
        # The leader last: a successor would register with write permission again.
        leader_port = java.broker_ids(OLD)[0].rpartition(":")[2]
        for node in sorted(java.nodes, key=lambda n: n.address.endswith(f":{leader_port}")):
            java.terminate(node)
        count = len(bodies(sent))
        wait_until(lambda: len(bodies(sent)) > count + 20, what="messages through ledgermq")
        session.end("loop")
        assert failed(session, "loop") == 0, session.report.output
        wanted = bodies(sent) | {"commit-0", "later-commit-0"}
        wait_until(lambda: bodies(read) >= wanted, what="every message at the consumer")
        assert not {"rollback-0", "later-rollback-0"} & bodies(read)


def test_producers_of_an_ordered_topic_do_not_wait_for_its_backlog(
    java: Cluster, ours: Cluster
) -> None:
    both = ("-n", f"{java.name_server};{ours.name_server}")
    where = ("-n", java.name_server, "-b", OLD)
    run("mqadmin", "updateTopic", *where, "-t", "Steps", "-o", "true", "-r", "4", "-w", "4")
    wait_until(lambda: java.route("Steps"), what="the topic's route")

    def is_open_here() -> bool:
        queues = [q for q in java.route("Steps")["queueDatas"] if q["brokerName"] == NEW]
        return any(q["perm"] == 6 and q["writeQueueNums"] for q in queues)

    with ThreadPoolExecutor() as pool, KeyedLoad(java.name_server, "Steps") as load:
        load.add_python_writer()
        load.add_python_reader()
        load.wait_for_sends()
        run("ledgermq", "move", "copy", *both, "--pause", "0")
        load.suspend()
        switching = pool.submit(run, "ledgermq", "move", "switch", *both, "-t", "Steps")
        wait_until(lambda: switching.done() or is_open_here(), 120, "the new queues")
        load.wait_for_sends()
        assert not switching.done(), switching.result()
        load.resume()
        load.check()
        assert "not read by python_reader" in switching.result()
        load.report("switch")


def test_topics_move_back(java: Cluster, ours: Cluster) -> None:
    """Java's brokers of 4.9 take topics and groups one by one only."""
    both = ("-n", f"{java.name_server};{ours.name_server}")
    where = ("-n", ours.name_server, "-b", ours.broker_ids(NEW)[0])
    run("mqadmin", "updateTopic", *where, "-t", "Steps", "-o", "true", "-r", "4", "-w", "4")
    run("mqadmin", "updateTopic", *where, "-t", TOPIC, "-r", "4", "-w", "4")
    run("mqadmin", "updateSubGroup", *where, "-g", "stock", "-r", "3")
    place = {"consumerGroup": "stock", "topic": TOPIC, "queueId": "0", "commitOffset": "0"}
    assert ask(where[-1], request(RequestCode.UPDATE_CONSUMER_OFFSET, place)).code == 0
    run("ledgermq", "move", "copy", *both, "--back", "--pause", "0")
    run("ledgermq", "move", "switch", *both, "--back", "-t", "Steps")
    leader = java.broker_ids(OLD)[0]
    found = run("mqadmin", "exportMetadata", "-n", java.name_server, "-b", leader, "--json")
    topics, groups = (json.loads(found)[f"{t}Table"] for t in ("topicConfig", "subscriptionGroup"))
    assert {name: topics[name]["perm"] for name in ("Steps", TOPIC)} == {"Steps": 6, TOPIC: 6}
    assert groups["stock"]["retryMaxTimes"] == 3
    offsets = ConsumerOffsetTable.decode(
        ask(leader, request(RequestCode.GET_ALL_CONSUMER_OFFSET)).body
    )
    assert offsets.offset_table[f"{TOPIC}@stock"] == dict.fromkeys(range(4), 0)
    assert "may stop now" in run("ledgermq", "move", "drain", *both, "-b", NEW, "--watch")


def test_a_group_starts_on_javas_log(java: Cluster, tmp_path: Path) -> None:
    """With unread messages, and transactions whose outcome Java has not asked for."""
    run("mqadmin", "updateTopic", "-n", java.name_server, "-c", "RaftCluster", "-t", TOPIC)
    sent, read = tmp_path / "sent", tmp_path / "read"
    with java_client("4.9.5", java, tmp_path).session() as session:
        session.begin(f"{LOOP},file={sent}")
        session.begin(f"{TRANSACT},count=1")
        wait_until(lambda: len(bodies(sent)) > 50, what="messages through the Java group")
        session.until(lambda: len(session.report.of("sent", "transact")) == 4, 60, "transactions")
        session.end("loop")
    # Java's followers copy the topics only every 10 s.
    for file in (node.folder / "store/config/topics.json" for node in java.nodes):
        wait_until(lambda f=file: f.exists() and TOPIC in f.read_text(), 60, str(file))
    java.stop(grace_s=60)
    cluster = Cluster(tmp_path / "ours")
    for node in cluster.nodes:
        cluster.write_conf(node)
        folders = [word for old in java.nodes for word in ("-d", str(old.folder / "store"))]
        run("mqadmin", "importStore", "-c", str(node.conf), *folders)
    with cluster, java_client("4.9.5", cluster, tmp_path).session() as session:
        session.begin(f"consume,topic={TOPIC},group=stock,count=0,file={read}")
        session.begin(f"{TRANSACT},count=0")
        wanted = bodies(sent) | {"commit-0", "later-commit-0"}
        wait_until(lambda: bodies(read) >= wanted, 180, "every message at the consumer")
        assert not {"rollback-0", "later-rollback-0"} & bodies(read)


def test_a_leader_restarts_under_a_java_name_server(
    java: Cluster, ours: Cluster, tmp_path: Path
) -> None:
    """Producers ask for the route every 30 s, and no other broker takes their messages."""
    run("mqadmin", "updateTopic", "-n", java.name_server, "-b", ours.broker_ids(NEW)[0],
        "-t", TOPIC)  # fmt: skip
    wait_until(lambda: java.route(TOPIC), what="the topic's route")
    with java_client("4.9.5", java, tmp_path).session() as session:
        session.begin(f"{LOOP},file={tmp_path / 'sent'}")
        wait_until(lambda: len(bodies(tmp_path / "sent")) > 20, what="first messages")
        first = next(n for n in ours.nodes if n.address == ours.broker_ids(NEW)[0])
        assert ours.terminate(first, timeout_s=60) == 0
        count = len(bodies(tmp_path / "sent"))
        wait_until(lambda: len(bodies(tmp_path / "sent")) > count + 20, what="further messages")
        session.end("loop")
        assert failed(session, "loop") == 0, session.report.output
