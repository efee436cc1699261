"""A Java group continues the log of a group of ledgermq, and ledgermq that of Java."""

from contextlib import suppress
from pathlib import Path

import pytest

from ledgermq.remoting.message import decode_records
from ledgermq.sync import Admin, SimpleConsumer, TransactionProducer
from tests.interop import test_parcels_beside_release as parcels
from tests.interop.conftest import java_client
from tests.interop.java_peer import RELAXED, JavaLauncher
from tests.interop.test_moving import bodies, run
from tests.interop.test_slow_transactions import begin_at
from tests.support import wait_until
from tests.support.cluster import Cluster, ask
from tests.support.requests import pull_request, send_request

pytestmark = [pytest.mark.interop, pytest.mark.timeout(1500)]

TOPIC, AGAIN = "Payments", "CreatedAgain"
RETRIES = f"%RETRY%mail_{TOPIC}"
DELAY_S = 45.0
# Topic and queue id -> queue offset and body of each message.
Stored = dict[tuple[str, int], list[tuple[int, bytes]]]


def send(cluster: Cluster) -> None:
    """Send messages of every kind, and read some of them."""
    where = ("-n", cluster.name_server, "-c", "RaftCluster")
    run("mqadmin", "updateTopic", *where, "-t", "T", "-r", "1", "-w", "1")
    end = begin_at(address := cluster.broker_ids()[0])
    assert [end(address, step) for step in ("False", "commit")] == ["", ""]
    with TransactionProducer("shop", cluster.name_server, check=lambda _: None) as producer:
        with suppress(ZeroDivisionError), producer.begin(TOPIC, "open"):
            raise ZeroDivisionError  # so that the outcome is not known
        for count in (20, 5):
            run("mqadmin", "updateTopic", *where, "-t", AGAIN, "-r", "1", "-w", "1")
            for n in range(count):
                producer.send(AGAIN, f"{count}-{n}")
            if count > 5:
                run("mqadmin", "deleteTopic", *where, "-t", AGAIN)
        for n in range(30):
            producer.send(TOPIC, f"plain-{n}", keys=f"key-{n}")
        producer.send_batch(TOPIC, [f"batch-{n}" for n in range(10)])
        producer.send(TOPIC, "level", delay_level=5)
        producer.send(TOPIC, "timer", delay=DELAY_S)


def messages(cluster: Cluster, topic: str, queue_id: int) -> list[tuple[int, bytes]]:
    """Return queue offset and body of each message of a queue."""
    found: list[tuple[int, bytes]] = []
    address = cluster.broker_ids()[0]
    while (reply := ask(address, pull_request(topic, len(found), queue_id=queue_id), 60)).body:
        found += [(m.queue_offset, m.body) for m in decode_records(reply.body)]
    return found


def stored(cluster: Cluster) -> Stored:
    """Return the messages of both topics."""
    queues = [*((TOPIC, n) for n in range(8)), (AGAIN, 0)]
    return {queue: messages(cluster, *queue) for queue in queues}


def pop_some(cluster: Cluster) -> set[bytes]:
    """Pop messages and acknowledge one; return the others."""
    with SimpleConsumer("sms", TOPIC, cluster.name_server, start="earliest") as consumer:
        first, *others = consumer.receive(invisible=DELAY_S)
        consumer.ack(first)
    assert others
    return {message.body for message in others}


def holds(queues: Stored, earlier: Stored) -> bool:
    """Whether all messages of an earlier time are there, at their places."""
    return {queue: run[: len(earlier[queue])] for queue, run in queues.items()} == earlier


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3", "5.5.0"])
def test_a_log_goes_to_java_and_back(jdk: None, tmp_path: Path, version: str) -> None:
    ours, read = Cluster(tmp_path / "ours"), tmp_path / "read"
    with ours, java_client(version, ours, tmp_path).session() as session:
        run("mqadmin", "updateTopic", "-n", ours.name_server, "-c", "RaftCluster", "-t", TOPIC)
        session.begin(f"consume,topic={TOPIC},group=stock,count=0,file={read}")
        send(ours)
        wait_until(lambda: len(bodies(read)) >= 40, 60, "some messages at the consumer")
        with Admin(ours.name_server) as admin:  # Java's shutdown does not wait for its listeners
            wait_until(lambda: not any(q.lag for q in admin.lag("stock", TOPIC)), 30, "the commits")
        session.end("consume")
        with SimpleConsumer("mail", TOPIC, ours.name_server, start="earliest") as consumer:
            popped = {m.body.decode() for m in consumer.receive(invisible=DELAY_S)}
        assert popped
        sent = stored(ours)
    confs = [word for node in ours.nodes for word in ("-c", str(node.conf))]

    # One node: it starts sooner than three.
    conf = RELAXED | {"transactionCheckInterval": "10000"}
    java = Cluster(tmp_path / "java", brokers=1, extra_conf=conf, launcher=JavaLauncher(version))
    store = java.nodes[0].folder / "store"
    run("mqadmin", "exportStore", *confs, "-d", str(store))
    next(store.glob("dledger-*")).rename(store / "dledger-n0")
    with java:
        assert holds(stored(java), sent)
        assert {body.decode() for _, body in messages(java, RETRIES, 0)} >= popped
        read.unlink()
        retried = tmp_path / "retried"
        with (
            TransactionProducer("shop", java.name_server, check=lambda _: True) as producer,
            java_client(version, java, tmp_path).session() as session,
        ):
            producer.send(TOPIC, "new")
            session.begin(f"consume,topic={TOPIC},group=stock,count=0,file={read}")
            session.begin(f"consume,as=pop,topic={RETRIES},group=P,count=0,file={retried}")
            late = {"new", "open", "level"} | ({"timer"} if version[0] == "5" else set())
            session.until(lambda: bodies(read) >= late, 300, "what waited")
            session.until(lambda: bodies(retried) >= popped, 300, "what was popped")
        assert bodies(read) == late, "all others were read before"
        left = pop_some(java) if version[0] == "5" else set()
        delivered = stored(java)
        assert java.terminate(java.nodes[0], 120) != -9

    again = Cluster(tmp_path / "again", brokers=1)
    again.write_conf(again.nodes[0])
    run("mqadmin", "importStore", "-c", str(again.nodes[0].conf), "-d", str(store))
    with again:
        assert holds(stored(again), delivered)
        wait_until(
            lambda: b"timer" in {body for run in stored(again).values() for _, body in run},
            what="the message that Java 4.9 has no timer for",
        )
        retry = f"%RETRY%sms_{TOPIC}"
        wait_until(
            lambda: {body for _, body in messages(again, retry, 0)} == left, 120, "what Java popped"
        )


@pytest.mark.parametrize("version", ["5.3.3"])
def test_java_serves_the_carried_messages(jdk: None, tmp_path: Path, version: str) -> None:
    ours = Cluster(tmp_path / "ours", brokers=1, extra_conf=parcels.SMALL)
    (node,) = ours.nodes
    conf = RELAXED | {"mappedFileSizeCommitLog": parcels.SMALL["mappedFileSizeCommitLog"]}
    java = Cluster(tmp_path / "java", brokers=1, extra_conf=conf, launcher=JavaLauncher(version))
    store = java.nodes[0].folder / "store"
    with parcels.on_small_disks(ours):
        parcels.store_backlog(node)
        parcels.turn_over(node)
        ours.terminate(node)
        run("mqadmin", "exportStore", "-c", str(node.conf), "-d", str(store))
    with java:
        assert parcels.has_backlog(java.nodes[0])
        reply = parcels.done(java.nodes[0], send_request("T"))
        assert reply.ext["queueOffset"] == str(len(parcels.BODIES))
        assert java.terminate(java.nodes[0], 120) != -9

    again = Cluster(tmp_path / "again", brokers=1, extra_conf=parcels.SMALL)
    again.write_conf(again.nodes[0])
    run("mqadmin", "importStore", "-c", str(again.nodes[0].conf), "-d", str(store))
    with again:
        assert parcels.has_backlog(again.nodes[0])
