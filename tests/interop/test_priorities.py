"""Priorities with RocketMQ 5.5's `mqadmin`, its pop consumer, and the official gRPC client."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq import sync
from tests.interop.conftest import java_client, unavailable
from tests.interop.grpc_clients import grpc_client
from tests.interop.java_client import mqadmin
from tests.interop.old_clients import ClientMissingError
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, Cluster

pytestmark = pytest.mark.interop

VERSION = "5.5.0"
AT = f"-c {CLUSTER_NAME}"
CREATE = f"updateTopic {AT} -t Jobs -r 4 -w 4 -a +message.type=PRIORITY"


@pytest.fixture
def cluster(jdk: None, tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path / "cluster") as cluster:
        yield cluster


def kill_leader(cluster: Cluster) -> None:
    cluster.kill9(wait_until(cluster.leader, 10, "a leader"))
    wait_until(cluster.leader, 30, "the next leader")


def test_grpc_client_gets_the_order_of_a_java_broker(cluster: Cluster, tmp_path: Path) -> None:
    """The leader is killed between the sends and the first receive."""
    java_client(VERSION, cluster, tmp_path)
    *changes, shown = mqadmin(
        VERSION,
        cluster.name_server,
        tmp_path,
        CREATE,
        f"updateSubGroup {AT} -g fair --attributes +priority.factor=80",
        "getConsumerConfig -g fair",
    )
    assert all("success" in output for output in changes), changes
    assert "priority.factor=80" in shown
    try:
        with grpc_client("python", cluster.add_proxy().address, tmp_path / "grpc") as client:
            bodies = "m0:p0 m1:p1 m2:p3 m3:p9 m4:p2 m5:p0 m6:p3"
            client.run(f"send,topic=Jobs,kind=priority,bodies={bodies}")
            kill_leader(cluster)
            client.begin("receive,topic=Jobs,group=workers,batch=2")
            client.until(lambda: len(client.report.of("received", "receive")) >= 7, 60, "messages")
    except ClientMissingError as e:
        unavailable(str(e))
    found = client.report.of("received", "receive")
    assert " ".join(e["body"] for e in found) == "m2:p3 m3:p9 m6:p3 m4:p2 m1:p1 m0:p0 m5:p0"
    assert [e["priority"] for e in found] == [3, 9, 3, 2, 1, 0, 0]


def test_retries_of_a_java_pop_consumer_keep_their_levels(cluster: Cluster, tmp_path: Path) -> None:
    """The client refuses each message once; while all are invisible, the leader is killed."""
    client = java_client(VERSION, cluster, tmp_path)
    mode = f"setConsumeMode {AT} -t Jobs -g workers -m POP -q 0"
    outputs = mqadmin(VERSION, cluster.name_server, tmp_path, CREATE, mode)
    assert all("success" in output for output in outputs), outputs
    with sync.Producer("python", cluster.name_server) as producer:
        for level in range(4):
            producer.send("Jobs", str(level), priority=level)
    with client.session() as session:
        session.begin("pop,topic=Jobs,group=workers")

        def received(failures: int) -> list[tuple[str, int]]:
            found = session.report.of("received", "pop")
            own = (e for e in found if e["reconsumeTimes"] == failures)
            return sorted((e["body"], e["queue"]) for e in own)

        session.until(lambda: len(received(0)) == 4, 30, "all messages")
        kill_leader(cluster)
        session.until(lambda: len(received(1)) == 4, 60, "all messages again")
        session.end("pop")
    assert received(0) == received(1) == [(str(level), level) for level in range(4)]
    with sync.SimpleConsumer("workers", "Jobs", cluster.name_server) as consumer:
        assert consumer.receive(timeout=0) == []
